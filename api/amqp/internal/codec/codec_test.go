package codec_test

import (
	"bytes"
	"io"
	"math"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"leat/api/amqp/internal/codec"
	"leat/migrations/fuzztest"
)

var everything = codec.Table{
	{"t", true},
	{"b", int8(-1)},
	{"B", uint8(200)},
	{"s", int16(-300)},
	{"u", uint16(40000)},
	{"I", int32(-70000)},
	{"i", uint32(1 << 31)},
	{"l", int64(-1 << 40)},
	{"f", float32(1.5)},
	{"d", math.Pi},
	{"D", codec.Decimal{Scale: 2, Value: 314}},
	{"S", "text"},
	{"x", []byte("bytes")},
	{"T", codec.Timestamp(1)},
	{"V", nil},
	{"A", []any{"a", int32(1), codec.Table{{"deep", []any{nil}}}}},
	{"F", codec.Table{{"S", ""}}},
}

// Each method survives a round trip, even if the client sends one byte at a time.
func TestMethods(t *testing.T) {
	t.Parallel()
	sent := []codec.Method{
		&codec.ConnectionStart{VersionMinor: 9, ServerProperties: everything, Mechanisms: "PLAIN", Locales: codec.Long(strings.Repeat("x", 300))},
		&codec.QueueDeclare{Queue: "q", Durable: true, NoWait: true, Arguments: codec.Table{{"x", int32(1)}}},
		&codec.BasicPublish{Exchange: "e", RoutingKey: "k", Immediate: true},
		&codec.BasicDeliver{ConsumerTag: "c", DeliveryTag: math.MaxUint64, Redelivered: true, RoutingKey: "k"},
		&codec.BasicNack{DeliveryTag: 7, Requeue: true},
		&codec.TxCommit{},
	}
	var stream []byte
	for i, m := range sent {
		var err error
		stream, err = codec.AppendMethod(stream, uint16(i), m)
		require.NoError(t, err)
	}
	reader := codec.Reader{Source: iotest.OneByteReader(bytes.NewReader(stream)), FrameMax: 1 << 16}
	for i, want := range sent {
		frame, err := reader.Next()
		require.NoError(t, err)
		require.Equal(t, uint16(i), frame.Channel)
		got, err := codec.Read(frame.Payload, nil)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	_, err := reader.Next()
	require.ErrorIs(t, err, io.EOF)
}

func TestContent(t *testing.T) {
	t.Parallel()
	want := codec.Properties{ContentType: "text/plain", Headers: everything, Priority: 3, ReplyTo: "r", Timestamp: 5, AppID: "a"}
	list, err := want.Append(nil)
	require.NoError(t, err)
	body := bytes.Repeat([]byte("0123456789"), 10_000)
	stream := codec.AppendContent(nil, 1, list, body, 4096)
	reader := codec.Reader{Source: bytes.NewReader(stream), FrameMax: 4096}
	frame, err := reader.Next()
	require.NoError(t, err)
	size, read, err := codec.ReadHeader(frame.Payload)
	require.NoError(t, err)
	require.EqualValues(t, len(body), size)
	got, err := codec.ReadProperties(read)
	require.NoError(t, err)
	require.Equal(t, want, got)
	var all []byte
	for len(all) < len(body) {
		frame, err := reader.Next()
		require.NoError(t, err)
		require.EqualValues(t, codec.FrameBody, frame.Type)
		all = append(all, frame.Payload...)
	}
	require.Equal(t, body, all)
}

// The codec rejects a table nested too deeply, an array that is too long, and a frame that is too large.
func TestBounds(t *testing.T) {
	t.Parallel()
	deep := codec.Table{}
	for range 40 {
		deep = codec.Table{{"t", deep}}
	}
	long := make([]any, 9000)
	for name, table := range map[string]codec.Table{"32 levels": deep, "8192 values": {{"a", long}}} {
		b, err := codec.AppendMethod(nil, 1, &codec.QueueDeclare{Arguments: table})
		require.NoError(t, err)
		_, err = codec.Read(b[7:len(b)-1], nil)
		require.ErrorContains(t, err, name)
	}
	reader := codec.Reader{Source: bytes.NewReader([]byte{1, 0, 1, 255, 255, 255, 255}), FrameMax: 4096}
	_, err := reader.Next()
	require.ErrorContains(t, err, "more than 4096")
	_, err = codec.AppendMethod(nil, 1, &codec.BasicCancel{ConsumerTag: strings.Repeat("x", 256)})
	require.Error(t, err)
}

// Decoding terminates on any input, and anything decoded can be encoded again.
func FuzzRead(f *testing.F) {
	for _, m := range []codec.Method{
		&codec.ConnectionStartOK{ClientProperties: everything, Mechanism: "PLAIN"}, &codec.BasicConsume{Queue: "q", Arguments: everything}, &codec.TxSelect{},
	} {
		b, err := codec.AppendMethod(nil, 1, m)
		require.NoError(f, err)
		f.Add(b)
	}
	f.Add(codec.AppendContent(nil, 1, []byte{0x80, 0, 1, 'x'}, []byte("body"), 4096))
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, data []byte) {
		reader := codec.Reader{Source: iotest.HalfReader(bytes.NewReader(data)), FrameMax: 1 << 16}
		for {
			frame, err := reader.Next()
			if err != nil {
				return
			}
			if _, list, err := codec.ReadHeader(frame.Payload); err == nil {
				if p, err := codec.ReadProperties(list); err == nil {
					_, err = p.Append(nil)
					require.NoError(t, err)
				}
			}
			m, err := codec.Read(frame.Payload, nil)
			if err != nil {
				continue
			}
			b, err := codec.AppendMethod(nil, frame.Channel, m)
			require.NoError(t, err)
			again, err := codec.Read(b[7:len(b)-1], nil)
			require.NoError(t, err)
			if !strings.Contains(reflect.ValueOf(m).Elem().String(), "NaN") {
				require.Equal(t, reflect.TypeOf(m), reflect.TypeOf(again))
			}
		}
	}))
}

// A table that can be read survives writing and reading unchanged.
func FuzzTable(f *testing.F) {
	nested := codec.Table{{Name: "a", Value: []any{codec.Table{{Name: "b", Value: []any{nil, "c"}}}}}}
	for _, table := range []codec.Table{everything, nested} {
		list, err := (&codec.Properties{Headers: table}).Append(nil)
		require.NoError(f, err)
		f.Add(list[6:]) // skip the flags and the length
	}
	f.Fuzz(fuzztest.Mutating(func(t *testing.T, fields []byte) {
		table, err := codec.ReadFields(fields)
		if err != nil || table == nil {
			return
		}
		written, err := (&codec.Properties{Headers: table}).Append(nil)
		require.NoError(t, err)
		require.Len(t, written[6:], len(fields))
		read, err := codec.ReadProperties(written)
		require.NoError(t, err)
		again, err := read.Append(nil)
		require.NoError(t, err)
		require.Equal(t, written, again)
	}))
}
