package storage_test

import (
	"io"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"leat/eventstore/archive/internal/lookup"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/supervise"
)

// slowBucket serves an empty manifest, with a pause before the headers and before each byte.
type slowBucket struct{ beforeHeaders, beforeByte time.Duration }

func (b *slowBucket) RoundTrip(r *http.Request) (*http.Response, error) {
	const manifest = "{}"
	if !supervise.Sleep(r.Context(), b.beforeHeaders) {
		return nil, r.Context().Err()
	}
	body, sender := io.Pipe()
	go func() {
		for _, c := range []byte(manifest) {
			if supervise.Sleep(r.Context(), b.beforeByte) {
				_, _ = sender.Write([]byte{c}) // fails only if the reader has left
			}
		}
		sender.CloseWithError(r.Context().Err())
	}()
	header := http.Header{"Content-Length": {strconv.Itoa(len(manifest))}, "Last-Modified": {time.Now().UTC().Format(http.TimeFormat)}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: body}, nil
}

func TestOptionalReadsGiveUpOnlyWithoutProgress(t *testing.T) {
	silent := slowBucket{beforeHeaders: 20 * time.Second}
	slow := slowBucket{beforeHeaders: 4 * time.Second, beforeByte: 4 * time.Second}
	for name, c := range map[string]struct {
		bucket             slowBucket
		work               time.Duration // of each lookup
		required, optional int           // concurrent lookups; the required ones begin first
		givesUp            bool
	}{
		"no response":                  {bucket: silent, optional: 1, givesUp: true},
		"no body":                      {bucket: slowBucket{beforeByte: 20 * time.Second}, optional: 1, givesUp: true},
		"many at once":                 {bucket: silent, optional: 10, givesUp: true},
		"behind a stalled lookup":      {bucket: silent, required: 1, optional: 1, givesUp: true},
		"stalled lookups in all slots": {bucket: silent, required: 3, optional: 1, givesUp: true},
		"a slow download":              {bucket: slow, optional: 1},
		"behind slow downloads":        {bucket: slow, required: 3, optional: 1},
		"slow work":                    {work: 20 * time.Second, required: 3, optional: 1},
	} {
		t.Run(name, func(t *testing.T) {
			store := storage.BucketOn(t, &c.bucket)
			synctest.Test(t, func(t *testing.T) {
				reader := lookup.NewReader(store, false)
				work := func(*lookup.Snapshot) error {
					supervise.Sleep(t.Context(), c.work)
					return t.Context().Err()
				}
				began := time.Now()
				var lookups sync.WaitGroup
				for range c.required {
					lookups.Go(func() { assert.NoError(t, reader.Read(t.Context(), work)) })
				}
				synctest.Wait()
				for range c.optional {
					lookups.Go(func() {
						err := reader.ReadOptional(t.Context(), work)
						if !c.givesUp {
							assert.NoError(t, err)
							return
						}
						assert.ErrorContains(t, err, "has sent nothing")
						assert.Equal(t, 5*time.Second, time.Since(began))
					})
				}
				lookups.Wait()
				synctest.Wait()

				// Once the bucket responds again, optional lookups wait for each other as usual.
				c.bucket = slow
				c.work = 0
				for range 3 {
					lookups.Go(func() { assert.NoError(t, reader.ReadOptional(t.Context(), work)) })
				}
				lookups.Wait()
			})
		})
	}
}
