package main

import (
	"context"
	"encoding/json"
	"io"
	"reflect"
	"strings"
	"time"

	"leat/api"
	"leat/api/client"
)

var clientFrames = []any{
	api.AckFrame{},
	api.CommitFrame{},
	api.HandoverFrame{},
	api.AutoCommitFrame{},
	api.AcceptErasedFrame{},
	api.SettleFrame{},
	api.NackFrame{},
	api.ExtendFrame{},
	api.WorkingFrame{},
	api.FlowFrame{},
	api.HeartbeatFrame{},
}

// callEachMethod calls every exported method of the client's types with its simplest arguments, each under its own client
// name. Then it reports the JSON of the zero value of each type that they may send, which has the fields that are always sent.
func (j *job) callEachMethod(ctx context.Context) error {
	types := map[reflect.Type]bool{}
	all, err := j.methodsOf(j.leat)
	if err != nil {
		return err
	}
	for name := range all {
		named, err := client.New(j.URL, client.Options{Client: name})
		if err != nil {
			return err
		}
		methods, err := j.methodsOf(named)
		if err != nil {
			return err
		}
		j.invoke(ctx, methods[name])
		named.Close()
		emit("method", eventFields{"name": name})
		for parameter := range methods[name].Type().Ins() {
			addStructs(types, parameter)
		}
	}
	for _, frame := range clientFrames {
		addStructs(types, reflect.TypeOf(frame))
	}
	for t := range types {
		if !strings.HasPrefix(t.PkgPath(), "leat/") || t.PkgPath() == reflect.TypeFor[client.Client]().PkgPath() {
			continue // no type of the HTTP API, even if one has its name
		}
		zero, err := api.Marshal(reflect.Zero(t).Interface())
		if err != nil {
			return err
		}
		emit("type", eventFields{"zero": []any{t.Name(), json.RawMessage(zero)}})
	}
	return nil
}

// methodsOf returns the methods of a client, and of the types that are built on it.
func (j *job) methodsOf(leat *client.Client) (map[string]reflect.Value, error) {
	fold := func(count int, _ api.StreamMessage) (int, error) { return count + 1, nil }
	cache, err := client.NewEntityCache(leat, client.EntityCacheConfig[int]{Fold: fold})
	if err != nil {
		return nil, err
	}
	methods := map[string]reflect.Value{"UpdateState": reflect.ValueOf(func(ctx context.Context) {
		_, _ = client.UpdateState(ctx, leat, j.Channel, "ann", client.Snapshots[int]{Stream: j.Channel + ".snapshots", Fold: fold},
			client.UpdateConfig{}, func(int) ([]api.Message, error) { return nil, nil })
	})}
	publisher := client.NewPublisher(leat, j.Channel, client.PublisherConfig{})
	for prefix, receiver := range map[string]any{"": leat, "Publisher.": publisher, "EntityCache.": cache} {
		for method, bound := range reflect.ValueOf(receiver).Methods() {
			methods[prefix+method.Name] = bound
		}
	}
	return methods, nil
}

// invoke calls a function, and any that it returns, such as an iterator. Its errors do not matter, only its requests.
func (j *job) invoke(ctx context.Context, function reflect.Value) {
	var arguments []reflect.Value
	for parameter := range function.Type().Ins() {
		arguments = append(arguments, j.simplest(ctx, parameter))
	}
	call := function.Call
	if function.Type().IsVariadic() {
		call = function.CallSlice
	}
	for _, result := range call(arguments) {
		if result.Kind() == reflect.Func {
			j.invoke(ctx, result)
		}
	}
}

// simplest returns an argument that uses no option. Each name is that of the job's channel.
func (j *job) simplest(ctx context.Context, t reflect.Type) reflect.Value {
	message := api.Message{Payload: []byte("1"), RoutingKey: "ann"}
	request := api.Delivery{Headers: []byte(`{"reply-to": "replies", "correlation-id": "1"}`)}
	for _, known := range []any{ctx, io.Discard, time.Second, []byte("{}"), message, []api.Message{message}, request, []string{"1:1"}} {
		if reflect.TypeOf(known).AssignableTo(t) {
			return reflect.ValueOf(known)
		}
	}
	value := reflect.New(t).Elem()
	switch {
	case value.CanInt():
		value.SetInt(1)
	case t.Kind() == reflect.String:
		value.SetString(j.Channel)
	case t.Kind() == reflect.Func:
		return reflect.MakeFunc(t, func([]reflect.Value) (results []reflect.Value) {
			for result := range t.Outs() {
				results = append(results, j.simplest(ctx, result))
			}
			return results
		})
	}
	return value
}

// addStructs adds the struct types that a value of type t can contain.
func addStructs(types map[reflect.Type]bool, t reflect.Type) {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer, kind == reflect.Slice, kind == reflect.Map:
		addStructs(types, t.Elem())
	case kind == reflect.Struct && !types[t]:
		types[t] = true
		for field := range t.Fields() {
			addStructs(types, field.Type)
		}
	}
}
