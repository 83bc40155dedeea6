package compare

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/supervise"
)

const (
	readerCount  = 100
	brokerMemory = 500e6 // the bytes that the manual allows for a broker
)

// reading is a request for the messages of the stream news.
type reading struct{ path, accept string }

var (
	allEvents    = reading{"/v1/events", "application/x-ndjson"}
	eventPage    = reading{"/v1/events", "application/json"}
	streamPage   = reading{"/v1/streams/news/messages", "application/json"}
	subscription = reading{"/v1/streams/news/subscribe?from=earliest", "application/x-ndjson"}
	durablePage  = reading{"/ds/news", "*/*"}
)

// open sends the request, and returns the body of the response.
func (r reading) open(ctx context.Context, on *contestant) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+on.httpAddress+r.path, http.NoBody)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", r.accept)
	request.Close = true // a used connection would have larger buffers
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		_ = response.Body.Close()
		return nil, fmt.Errorf("GET %s: %s", r.path, response.Status)
	}
	return response.Body, nil
}

// read reads the response to its end, or up to a number of bytes.
func (r reading) read(ctx context.Context, on *contestant, bytes int64) error {
	body, err := r.open(ctx, on)
	if err != nil {
		return err
	}
	defer body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(body, bytes))
	return err
}

// fillNews declares the stream news, with messages that do not compress.
func (a *arena) fillNews(on *contestant, count, size int) {
	_, err := on.http.DeclareChannel(a.b.Context(), "news", api.ChannelSpec{Kind: "stream"})
	require.NoError(a.b, err)
	batch := client.Batch{Messages: make([]api.Message, count/10)}
	for range 10 {
		for i := range batch.Messages {
			payload := make([]byte, size)
			_, _ = rand.Read(payload) // never fails
			batch.Messages[i] = api.Message{PayloadBase64: payload}
		}
		_, err := on.http.PublishBatch(a.b.Context(), "news", batch)
		require.NoError(a.b, err)
	}
}

func (a *arena) peakMemoryRow(on *contestant) peakRow {
	peak := takePeakMemory(a.b, on.pid)
	return peakRow{"the broker's peak memory", fmt.Sprintf("%d MB", peak/1e6)}.withAim("500 MB", peak <= brokerMemory)
}

// catchUpAtOnce lets many subscribers read a stream from its start, as they do after an outage.
func (a *arena) catchUpAtOnce(database *contestant) (rows []peakRow) {
	const count, size = 2500, 4000
	a.withBroker(database, nil, func(on *contestant) {
		a.fillNews(on, count, size)
		began := time.Now()
		var readers errgroup.Group
		for range readerCount {
			readers.Go(func() error { return subscription.read(a.b.Context(), on, count*size*4/3) }) // in base64
		}
		require.NoError(a.b, readers.Wait())
		rows = []peakRow{a.peakMemoryRow(on), {"time until all have caught up", time.Since(began).Round(100 * time.Millisecond).String()}}
	})
	return rows
}

// stalledReaders are the requests that clients make in turn, and whose responses they never read.
type stalledReaders []reading

func (requests stalledReaders) run(a *arena, database *contestant) (rows []peakRow) {
	a.withBroker(database, nil, func(on *contestant) {
		a.fillNews(on, 40, 1e6)
		stop := a.inBackground(readerCount, func(ctx context.Context, n int) {
			if body, err := requests[n%len(requests)].open(ctx, on); err == nil {
				defer body.Close()
				<-ctx.Done()
			}
		})
		defer stop()
		var longest time.Duration
		for n, until := 0, time.Now().Add(*peakTime); time.Now().Before(until); n++ {
			began := time.Now()
			require.NoError(a.b, requests[n%len(requests)].read(a.b.Context(), on, 1e6))
			longest = max(longest, time.Since(began))
			supervise.Sleep(a.b.Context(), 200*time.Millisecond)
		}
		rows = []peakRow{a.peakMemoryRow(on), {"longest wait of a healthy reader for 1 MB", longest.Round(100 * time.Millisecond).String()}}
	})
	return rows
}
