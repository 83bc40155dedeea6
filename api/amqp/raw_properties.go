package amqp

import (
	"encoding/base64"
	"slices"
	"strconv"

	"leat/api/amqp/internal/codec"
)

// decodeProperties returns the AMQP properties of a stored message. The message may carry its original encoded
// properties in a header (rawPropertiesHeader), but a correction or a non-AMQP client may have changed the message since without
// updating that header. So the JSON headers and content type are authoritative, and the original only supplies the
// exact AMQP form of unchanged values.
func decodeProperties(m *outgoingMessage, table codec.Table) codec.Properties {
	exact, original, ok := decodeRawProperties(table)
	if !ok {
		return propertiesFromHeaders(m.contentType, uint8(m.priority), table)
	}
	for _, name := range []string{propertyFlagsHeader, deliveryModeHeader} { // restore these two headers for messages from release 1.0.0, which did not store them
		if value := original.Get(name); value != nil && table.Get(name) == nil {
			table = append(slices.Clip(table), codec.Field{Name: name, Value: value})
		}
	}
	contentType, _ := contentTypeOf(&exact)
	then, now := propertiesFromHeaders(contentType, exact.Priority, original), propertiesFromHeaders(m.contentType, uint8(m.priority), table)
	applyPropertyEdit(&exact.ContentType, then.ContentType, now.ContentType)
	applyPropertyEdit(&exact.DeliveryMode, then.DeliveryMode, now.DeliveryMode)
	applyPropertyEdit(&exact.Priority, then.Priority, now.Priority)
	applyPropertyEdit(&exact.Timestamp, then.Timestamp, now.Timestamp)
	was, is := stringProperties(&then), stringProperties(&now)
	for i, text := range stringProperties(&exact) {
		applyPropertyEdit(text, *was[i], *is[i])
	}
	exact.Headers = applyHeaderEdits(exact.Headers, then.Headers, now.Headers)
	return exact
}

// decodeRawProperties decodes the original AMQP properties from the amqp-properties header. It also returns their JSON header form,
// as stored at publish time. ok is false if that header is absent or invalid.
func decodeRawProperties(table codec.Table) (p codec.Properties, original codec.Table, ok bool) {
	raw, ok := table.Get(rawPropertiesHeader).(string)
	if !ok {
		return p, nil, false
	}
	list, err := base64.StdEncoding.DecodeString(raw)
	if err == nil {
		p, err = codec.ReadProperties(list)
	}
	if err != nil {
		return p, nil, false
	}
	var o jsonObjectBuilder
	o.addHeaders(p.Headers, nil)
	o.addProperties(&p)
	text, err := o.end()
	if err == nil {
		original, err = decodeStoredHeaders(text)
	}
	return p, original, err == nil
}

// applyPropertyEdit replaces a property's original AMQP value with its current one if the property has been edited since the
// publish. It detects an edit by comparing the values derived from the message's JSON form at publish time and now.
func applyPropertyEdit[T comparable](exact *T, then, now T) {
	if now != then {
		*exact = now
	}
}

// applyHeaderEdits applies the changes made to the JSON headers since the publish to the original AMQP headers.
func applyHeaderEdits(exact, then, now codec.Table) codec.Table {
	outdated := tableToMap(then)
	var changed codec.Table
	for _, f := range now {
		if was, known := outdated[f.Name]; known && sameJSON(was, f.Value) {
			delete(outdated, f.Name)
		} else {
			outdated[f.Name] = nil
			changed = append(changed, f)
		}
	}
	return append(slices.DeleteFunc(exact, func(f codec.Field) bool { _, found := outdated[f.Name]; return found }), changed...)
}

func tableToMap(table codec.Table) map[string]any {
	values := make(map[string]any, len(table))
	for _, f := range table {
		values[f.Name] = f.Value
	}
	return values
}

// sameJSON compares results of fromJSON. It ignores what a round trip through jsonb or a JSON library changes: the order of
// fields, 1.0 becoming 1, and an integer being rounded to a double.
func sameJSON(then, now any) bool {
	switch was := then.(type) {
	case codec.Table:
		is, ok := now.(codec.Table)
		values := tableToMap(was)
		return ok && len(is) == len(was) && !slices.ContainsFunc(is, func(f codec.Field) bool {
			value, known := values[f.Name]
			return !known || !sameJSON(value, f.Value)
		})
	case []any:
		is, ok := now.([]any)
		return ok && slices.EqualFunc(was, is, sameJSON)
	case int32:
		return now == then || now == float64(was)
	case int64:
		return now == then || sameJSON(float64(was), now)
	case float64:
		return now == then || now == parseJSONNumber(strconv.FormatFloat(was, 'f', -1, 64))
	default:
		return now == then
	}
}
