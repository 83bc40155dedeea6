package catalog

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"leat/eventstore"
	"leat/eventstore/spec"
)

// conflictOf returns the error message for a channel that exists with a different setting, using the API's field name
// and value format. Other errors keep their message.
func conflictOf(e *eventstore.Error) string {
	pg, ok := errors.AsType[*pgconn.PgError](e.Cause)
	var (
		name         string
		have, wanted json.RawMessage
	)
	if !ok || e.Code != eventstore.ChannelConflict || json.Unmarshal([]byte(pg.Detail), &[]any{&name, &have, &wanted}) != nil {
		return e.Message
	}
	for _, field := range spec.PolicyFields() {
		if field.Column != pg.ColumnName {
			continue
		}
		isDuration := reflect.TypeFor[spec.PolicyPatch]().FieldByIndex(field.Index).Type == reflect.TypeFor[*spec.Duration]()
		text := func(value json.RawMessage) string {
			if d, err := time.ParseDuration(string(value) + "s"); err == nil && isDuration {
				return spec.Duration(d).String()
			}
			if len(value) == 0 || string(value) == "null" {
				return `""`
			}
			return string(value)
		}
		return fmt.Sprintf("Channel %s exists with %s %s, not %s. Alter the channel, or leave the setting out.", name, field.Path, text(have), text(wanted))
	}
	return e.Message
}
