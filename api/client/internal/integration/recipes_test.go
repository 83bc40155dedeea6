package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/servertest"
	"leat/api/server"
	"leat/eventstore/domain"
)

// These tests check the limits that the guides name for the recipes in api/client/example_jobs_test.go.

// jobQueue is the queue "jobs", which runs one job of each key at a time, and retries after an hour.
type jobQueue struct {
	*client.Client
	t *testing.T
}

func newJobQueue(t *testing.T) jobQueue {
	t.Helper()
	q := jobQueue{setup(t), t}
	hour := new(api.Duration(time.Hour))
	_, err := q.DeclareChannel(t.Context(), "jobs", api.ChannelSpec{Policy: api.PolicyPatch{
		KeyConcurrency: new(1), Lease: hour, Retry: api.RetryPatch{BaseDelay: hour, MaxDelay: hour},
	}})
	require.NoError(t, err)
	return q
}

func (q jobQueue) replace(due *time.Time) domain.MessageID {
	q.t.Helper()
	published, err := q.Replace(q.t.Context(), "jobs", api.Message{RoutingKey: "doc", Payload: []byte("0"), DeliverAt: due})
	require.NoError(q.t, err)
	return published.MessageID
}

// poll acks the receipts, and takes the next jobs.
func (q jobQueue) poll(ack ...string) []api.Delivery {
	q.t.Helper()
	jobs, err := q.Poll(q.t.Context(), "jobs", api.PollRequest{Ack: ack})
	require.NoError(q.t, err)
	return jobs
}

func (q jobQueue) pollOne(ack ...string) api.Delivery {
	q.t.Helper()
	jobs := q.poll(ack...)
	require.Len(q.t, jobs, 1)
	return jobs[0]
}

func (q jobQueue) nack(job api.Delivery) {
	q.t.Helper()
	_, err := q.Nack(q.t.Context(), "jobs", api.NackRequest{Receipts: []string{job.Receipt}})
	require.NoError(q.t, err)
}

func TestRecipeReplaceResetsAttemptsAndBackoff(t *testing.T) {
	t.Parallel()
	q := newJobQueue(t)
	q.replace(nil)
	q.nack(q.pollOne())
	require.Empty(t, q.poll())

	q.replace(nil)
	assert.Equal(t, 1, q.pollOne().Attempt)
	queue, err := q.Channel(t.Context(), "jobs")
	require.NoError(t, err)
	assert.Zero(t, queue.Counts.Retrying)
}

func TestRecipeRetryCanFollowANewerJob(t *testing.T) {
	t.Parallel()
	q := newJobQueue(t)
	older := q.replace(nil)
	running := q.pollOne()
	newer := q.replace(nil)
	q.nack(running)

	running = q.pollOne()
	assert.Equal(t, newer, running.MessageID)
	_, err := q.RetryNow(t.Context(), "jobs", api.RetryNowRequest{}, nil)
	require.NoError(t, err)
	assert.Equal(t, older, q.pollOne(running.Receipt).MessageID)
}

func TestRecipeDedupIDOutlastsItsJob(t *testing.T) {
	t.Parallel()
	q := newJobQueue(t)
	job := api.Message{Payload: []byte("0"), DedupID: "doc"}
	_, err := q.Publish(t.Context(), "jobs", job)
	require.NoError(t, err)
	q.poll(q.pollOne().Receipt)

	again, err := q.Publish(t.Context(), "jobs", job)
	require.NoError(t, err)
	assert.True(t, again.Duplicate)
	assert.Empty(t, q.poll())
}

func TestRecipeReplacePostponesADueJob(t *testing.T) {
	t.Parallel()
	q := newJobQueue(t)
	q.replace(new(time.Now().Add(-time.Hour)))
	q.replace(new(time.Now().Add(time.Hour)))
	assert.Empty(t, q.poll())
}

func TestRecipeKeyConcurrencyLimitsAQueueWithoutKeys(t *testing.T) {
	t.Parallel()
	q := newJobQueue(t)
	for job := range 2 {
		_, err := q.PublishValue(t.Context(), "jobs", "", job)
		require.NoError(t, err)
	}
	first := q.pollOne()
	assert.Empty(t, q.poll())
	q.pollOne(first.Receipt)
}

func TestRecipeRetentionRemovesACursor(t *testing.T) {
	t.Parallel()
	broker := servertest.Start(t, server.Config{})
	c := connect(t, broker.URL)
	_, err := c.DeclareChannel(t.Context(), "cursors", api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{
		Versioned: new(true), Retention: api.RetentionPatch{Messages: new(int64(1))},
	}})
	require.NoError(t, err)
	save := func(key string, cursor int) {
		_, err := c.PublishValue(t.Context(), "cursors", key, cursor)
		require.NoError(t, err)
		broker.RunTask("streams")
	}
	load := func(key string) []api.StreamMessage {
		page, err := c.ReadKey(t.Context(), "cursors", key, client.KeyFilter{Backwards: true, Limit: 1})
		require.NoError(t, err)
		return page.Messages
	}

	save("job", 4)
	save("other job", 1)
	assert.Empty(t, load("job"))

	save("job", 2)
	last := load("job")
	require.Len(t, last, 1)
	assert.Equal(t, "2", string(last[0].Payload))
}
