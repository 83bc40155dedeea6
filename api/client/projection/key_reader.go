package projection

import (
	"bytes"
	"context"
	"slices"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

const (
	maxKeysPerReading = 10_000
	maxBufferedBytes  = 64 << 20
	bytesPerMessage   = 500 // in addition to its payload and headers
)

// keyReader reads the histories of keys, for one key after the other. In a stream without versions, one reading collects those of
// many keys. If they outgrow the buffer, the last keys are left to the next reading.
type keyReader struct {
	leat          *client.Client
	stream, point string
	keys          []string // those that are left, beginning with the current one
	isVersioned   bool

	histories map[string][]client.Message // of the first keys, up to the cursor
	size      int
	cursor    string
	isBehind  bool // the cursor may be far from the end of the stream
}

func (k *keyReader) open(ctx context.Context) error {
	channel, err := k.leat.Channel(ctx, k.stream)
	k.isVersioned = channel.Policy != nil && channel.Policy.Versioned != nil && *channel.Policy.Versioned
	return err
}

func (k *keyReader) nextKey() {
	k.forget(k.keys[0])
	k.keys = k.keys[1:]
}

func (k *keyReader) forget(key string) {
	for _, m := range k.histories[key] {
		k.size -= sizeOf(m)
	}
	delete(k.histories, key)
}

func sizeOf(m client.Message) int { return bytesPerMessage + len(m.Bytes()) + len(m.Headers) }

// catchUp reads to the end of the stream, or until the current key fills the buffer or is refused. It returns the last page.
func (k *keyReader) catchUp(ctx context.Context) (api.PointKeysPage, error) {
	if len(k.histories) == 0 {
		k.begin()
	}
	for {
		page, err := k.read(ctx, domain.PointKeysRequest{})
		if err != nil || !page.More || page.Refusal != "" || k.size > maxBufferedBytes {
			return page, err
		}
	}
}

func (k *keyReader) begin() {
	count := min(len(k.keys), maxKeysPerReading)
	if k.isVersioned {
		count = 1
	}
	k.histories = make(map[string][]client.Message, count)
	for _, key := range k.keys[:count] {
		k.histories[key] = nil
	}
	k.size, k.cursor, k.isBehind = 0, "", true
}

// readLast reads what has come since catchUp, and removes from the current key's history what was erased since it was read.
func (k *keyReader) readLast(ctx context.Context, offsets []domain.StoredOffset) (api.PointKeysPage, error) {
	key, r := k.keys[0], domain.PointKeysRequest{Offsets: offsets}
	for _, m := range k.histories[key] {
		r.Buffered = append(r.Buffered, m.Offset)
	}
	page, err := k.read(ctx, r)
	k.histories[key] = slices.DeleteFunc(k.histories[key], func(m client.Message) bool {
		_, isErased := slices.BinarySearch(page.Erased, m.Offset)
		return isErased
	})
	return page, err
}

// read adds the next page to the histories.
func (k *keyReader) read(ctx context.Context, r domain.PointKeysRequest) (api.PointKeysPage, error) {
	r.Cursor = k.cursor
	if k.isBehind {
		r.Others = k.keys[1:len(k.histories)]
	} else {
		r.AllKeys = len(k.histories) > 1 // the few new messages are cheaper than the list of keys
	}
	page, err := k.request(ctx, r)
	if err != nil || page.Mismatch != "" {
		return page, err
	}
	k.cursor, k.isBehind = page.Cursor, page.More
	for _, m := range messagesOf(page) {
		if history, ok := k.histories[m.RoutingKey]; ok {
			m.Payload, m.Headers = bytes.Clone(m.Payload), bytes.Clone(m.Headers) // or they would keep the whole response
			k.histories[m.RoutingKey] = append(history, m)
			k.size += sizeOf(m)
		}
	}
	for k.size > maxBufferedBytes && len(k.histories) > 1 {
		k.forget(k.keys[len(k.histories)-1])
	}
	return page, nil
}

// request makes a request for the current key.
func (k *keyReader) request(ctx context.Context, r domain.PointKeysRequest) (api.PointKeysPage, error) {
	r.Key = k.keys[0]
	return k.leat.ReadPointKeys(ctx, k.stream, k.point, r)
}

func messagesOf(page api.PointKeysPage) []client.Message {
	messages := make([]client.Message, len(page.Messages))
	for i, m := range page.Messages {
		messages[i] = client.Message{StreamMessage: m, Epoch: page.Epoch, Log: page.Log}
	}
	return messages
}
