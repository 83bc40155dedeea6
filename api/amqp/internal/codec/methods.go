package codec

import (
	"errors"
	"fmt"
	"reflect"
)

// Method is a pointer to one of the types below.
type Method any

// Long is an AMQP long string, which may exceed 255 bytes.
type Long string

// ID identifies a method.
type ID struct{ Class, Method uint16 }

// IDOf returns the ID of a method.
func IDOf(m Method) ID { return methodIDByType[reflect.TypeOf(m).Elem()] }

// The methods of the specification, with their fields in wire order. Blank fields are reserved.
type (
	ConnectionStart struct {
		VersionMajor, VersionMinor uint8
		ServerProperties           Table
		Mechanisms, Locales        Long
	}
	ConnectionStartOK struct {
		ClientProperties Table
		Mechanism        string
		Response         Long
		Locale           string
	}
	ConnectionSecure   struct{ Challenge Long }
	ConnectionSecureOK struct{ Response Long }
	ConnectionTune     struct {
		ChannelMax uint16
		FrameMax   uint32
		Heartbeat  uint16
	}
	ConnectionTuneOK struct {
		ChannelMax uint16
		FrameMax   uint32
		Heartbeat  uint16
	}
	ConnectionOpen struct {
		VirtualHost, _ string
		_              bool
	}
	ConnectionOpenOK struct{ _ string }
	ConnectionClose  struct {
		ReplyCode         uint16
		ReplyText         string
		ClassID, MethodID uint16
	}
	ConnectionCloseOK      struct{}
	ConnectionBlocked      struct{ Reason string }
	ConnectionUnblocked    struct{}
	ConnectionUpdateSecret struct {
		NewSecret Long
		Reason    string
	}
	ConnectionUpdateSecretOK struct{}

	ChannelOpen   struct{ _ string }
	ChannelOpenOK struct{ _ Long }
	ChannelFlow   struct{ Active bool }
	ChannelFlowOK struct{ Active bool }
	ChannelClose  struct {
		ReplyCode         uint16
		ReplyText         string
		ClassID, MethodID uint16
	}
	ChannelCloseOK struct{}

	ExchangeDeclare struct {
		_                                              uint16
		Exchange, Type                                 string
		Passive, Durable, AutoDelete, Internal, NoWait bool
		Arguments                                      Table
	}
	ExchangeDeclareOK struct{}
	ExchangeDelete    struct {
		_                uint16
		Exchange         string
		IfUnused, NoWait bool
	}
	ExchangeDeleteOK struct{}
	ExchangeBind     struct {
		_                               uint16
		Destination, Source, RoutingKey string
		NoWait                          bool
		Arguments                       Table
	}
	ExchangeBindOK struct{}
	ExchangeUnbind struct {
		_                               uint16
		Destination, Source, RoutingKey string
		NoWait                          bool
		Arguments                       Table
	}
	ExchangeUnbindOK struct{}

	QueueDeclare struct {
		_                                               uint16
		Queue                                           string
		Passive, Durable, Exclusive, AutoDelete, NoWait bool
		Arguments                                       Table
	}
	QueueDeclareOK struct {
		Queue                       string
		MessageCount, ConsumerCount uint32
	}
	QueueBind struct {
		_                           uint16
		Queue, Exchange, RoutingKey string
		NoWait                      bool
		Arguments                   Table
	}
	QueueBindOK struct{}
	QueueUnbind struct {
		_                           uint16
		Queue, Exchange, RoutingKey string
		Arguments                   Table
	}
	QueueUnbindOK struct{}
	QueuePurge    struct {
		_      uint16
		Queue  string
		NoWait bool
	}
	QueuePurgeOK struct{ MessageCount uint32 }
	QueueDelete  struct {
		_                         uint16
		Queue                     string
		IfUnused, IfEmpty, NoWait bool
	}
	QueueDeleteOK struct{ MessageCount uint32 }

	BasicQos struct {
		PrefetchSize  uint32
		PrefetchCount uint16
		Global        bool
	}
	BasicQosOK   struct{}
	BasicConsume struct {
		_                                 uint16
		Queue, ConsumerTag                string
		NoLocal, NoAck, Exclusive, NoWait bool
		Arguments                         Table
	}
	BasicConsumeOK struct{ ConsumerTag string }
	BasicCancel    struct {
		ConsumerTag string
		NoWait      bool
	}
	BasicCancelOK struct{ ConsumerTag string }
	BasicPublish  struct {
		_                    uint16
		Exchange, RoutingKey string
		Mandatory, Immediate bool
	}
	BasicReturn struct {
		ReplyCode                       uint16
		ReplyText, Exchange, RoutingKey string
	}
	BasicDeliver struct {
		ConsumerTag          string
		DeliveryTag          uint64
		Redelivered          bool
		Exchange, RoutingKey string
	}
	BasicGet struct {
		_     uint16
		Queue string
		NoAck bool
	}
	BasicGetOK struct {
		DeliveryTag          uint64
		Redelivered          bool
		Exchange, RoutingKey string
		MessageCount         uint32
	}
	BasicGetEmpty struct{ _ string }
	BasicAck      struct {
		DeliveryTag uint64
		Multiple    bool
	}
	BasicReject struct {
		DeliveryTag uint64
		Requeue     bool
	}
	BasicRecoverAsync struct{ Requeue bool }
	BasicRecover      struct{ Requeue bool }
	BasicRecoverOK    struct{}
	BasicNack         struct {
		DeliveryTag       uint64
		Multiple, Requeue bool
	}

	TxSelect     struct{}
	TxSelectOK   struct{}
	TxCommit     struct{}
	TxCommitOK   struct{}
	TxRollback   struct{}
	TxRollbackOK struct{}

	ConfirmSelect   struct{ NoWait bool }
	ConfirmSelectOK struct{}
)

var methodsByID = map[ID]any{
	{10, 10}:  ConnectionStart{},
	{10, 11}:  ConnectionStartOK{},
	{10, 20}:  ConnectionSecure{},
	{10, 21}:  ConnectionSecureOK{},
	{10, 30}:  ConnectionTune{},
	{10, 31}:  ConnectionTuneOK{},
	{10, 40}:  ConnectionOpen{},
	{10, 41}:  ConnectionOpenOK{},
	{10, 50}:  ConnectionClose{},
	{10, 51}:  ConnectionCloseOK{},
	{10, 60}:  ConnectionBlocked{},
	{10, 61}:  ConnectionUnblocked{},
	{10, 70}:  ConnectionUpdateSecret{},
	{10, 71}:  ConnectionUpdateSecretOK{},
	{20, 10}:  ChannelOpen{},
	{20, 11}:  ChannelOpenOK{},
	{20, 20}:  ChannelFlow{},
	{20, 21}:  ChannelFlowOK{},
	{20, 40}:  ChannelClose{},
	{20, 41}:  ChannelCloseOK{},
	{40, 10}:  ExchangeDeclare{},
	{40, 11}:  ExchangeDeclareOK{},
	{40, 20}:  ExchangeDelete{},
	{40, 21}:  ExchangeDeleteOK{},
	{40, 30}:  ExchangeBind{},
	{40, 31}:  ExchangeBindOK{},
	{40, 40}:  ExchangeUnbind{},
	{40, 51}:  ExchangeUnbindOK{},
	{50, 10}:  QueueDeclare{},
	{50, 11}:  QueueDeclareOK{},
	{50, 20}:  QueueBind{},
	{50, 21}:  QueueBindOK{},
	{50, 50}:  QueueUnbind{},
	{50, 51}:  QueueUnbindOK{},
	{50, 30}:  QueuePurge{},
	{50, 31}:  QueuePurgeOK{},
	{50, 40}:  QueueDelete{},
	{50, 41}:  QueueDeleteOK{},
	{60, 10}:  BasicQos{},
	{60, 11}:  BasicQosOK{},
	{60, 20}:  BasicConsume{},
	{60, 21}:  BasicConsumeOK{},
	{60, 30}:  BasicCancel{},
	{60, 31}:  BasicCancelOK{},
	{60, 40}:  BasicPublish{},
	{60, 50}:  BasicReturn{},
	{60, 60}:  BasicDeliver{},
	{60, 70}:  BasicGet{},
	{60, 71}:  BasicGetOK{},
	{60, 72}:  BasicGetEmpty{},
	{60, 80}:  BasicAck{},
	{60, 90}:  BasicReject{},
	{60, 100}: BasicRecoverAsync{},
	{60, 110}: BasicRecover{},
	{60, 111}: BasicRecoverOK{},
	{60, 120}: BasicNack{},
	{90, 10}:  TxSelect{},
	{90, 11}:  TxSelectOK{},
	{90, 20}:  TxCommit{},
	{90, 21}:  TxCommitOK{},
	{90, 30}:  TxRollback{},
	{90, 31}:  TxRollbackOK{},
	{85, 10}:  ConfirmSelect{},
	{85, 11}:  ConfirmSelectOK{},
}

var methodIDByType = func() map[reflect.Type]ID {
	ids := make(map[reflect.Type]ID, len(methodsByID))
	for id, method := range methodsByID {
		ids[reflect.TypeOf(method)] = id
	}
	return ids
}()

// ErrUnknown says that there is no method with this id.
var ErrUnknown = errors.New("there is no such method")

// readID returns the id of the method in a frame.
func readID(payload []byte) (id ID, err error) {
	c := coder{data: payload}
	c.short(&id.Class)
	c.short(&id.Method)
	return id, c.err
}

// Read reads the method in a frame. It may reuse a method that was read before, if that has the same type.
func Read(payload []byte, reuse Method) (Method, error) {
	id, err := readID(payload)
	if err != nil {
		return nil, err
	}
	known, ok := methodsByID[id]
	if !ok {
		return nil, fmt.Errorf("%w: class %d, method %d", ErrUnknown, id.Class, id.Method)
	}
	if reuse == nil || reflect.TypeOf(reuse).Elem() != reflect.TypeOf(known) {
		reuse = reflect.New(reflect.TypeOf(known)).Interface()
	}
	c := coder{data: payload[4:]}
	c.method(reuse)
	if c.err == nil && len(c.data) > 0 {
		c.err = errTrailingBytes
	}
	return reuse, c.err
}

// method reads or writes all fields.
func (c *coder) method(m Method) {
	v := reflect.ValueOf(m).Elem()
	for _, f := range v.Fields() {
		if !f.CanInterface() { // a reserved field
			f = reflect.New(f.Type()).Elem()
		}
		switch field := f.Addr().Interface().(type) {
		case *bool:
			c.bit(field)
		case *uint8:
			c.octet(field)
		case *uint16:
			c.short(field)
		case *uint32:
			c.long(field)
		case *uint64:
			c.longlong(field)
		case *string:
			c.shortstr(field)
		case *Long:
			c.longstr((*string)(field))
		case *Table:
			c.table(field)
		}
	}
}
