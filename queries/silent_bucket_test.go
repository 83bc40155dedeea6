package queries_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/queries"
)

// continueIntoSilence adds an archive whose bucket never responds, and returns the count of its requests.
func (b bench) continueIntoSilence() *atomic.Int64 {
	requests := new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		<-r.Context().Done()
	}))
	b.t.Cleanup(server.Close)
	for name, value := range map[string]string{
		"AWS_ENDPOINT_URL_S3": server.URL, "AWS_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": "tester", "AWS_SECRET_ACCESS_KEY": "secret",
		"AWS_PROFILE": "", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull,
	} {
		b.t.Setenv(name, value)
	}
	reader, err := archive.NewReader(b.t.Context(), "s3://logs")
	require.NoError(b.t, err)
	b.ContinueInto(reader)
	return requests
}

// Each query that can do without the archive waits for a silent bucket once, and then says what it lacks.
func TestKeptDeadLettersWhileTheBucketIsSilent_System(t *testing.T) {
	const deadLetters = 300 // more than one step of a search finds
	b := withSmallPartitions(t)
	id := domain.MessageID(number(t, b.pool, fmt.Sprintf(`select min(leat.publish('q', 'x')) from generate_series(1, %d)`, deadLetters)))
	dropped := b.dropPartition()
	b.exec(fmt.Sprintf(`select leat.nack('q', array[receipt], 'deadLetter') from leat.poll('q', %d)`, deadLetters))
	requests := b.continueIntoSilence()
	ctx := t.Context()
	requireOneWait := func(omitted []spec.Omission) {
		t.Helper()
		require.Len(t, omitted, 1)
		require.Contains(t, omitted[0].Detail, "The archive cannot be read now.")
		require.EqualValues(t, 1, requests.Swap(0))
	}

	history, _, err := b.History(ctx, id, queries.HistoryFilter{})
	require.NoError(t, err)
	require.Equal(t, eventstore.MessageDeadLettered, history.Events[len(history.Events)-1].Kind)
	requireOneWait(history.Omitted)

	var omitted []spec.Omission
	events, _, err := b.Events(ctx, queries.EventsFilter{MessageID: id, WithArchive: true, OnOmitted: func(o spec.Omission) { omitted = append(omitted, o) }})
	require.NoError(t, err)
	require.Len(t, events, len(history.Events))
	requireOneWait(omitted)

	found, err := b.Find(ctx, queries.FindFilter{Ended: queries.Dead, Full: true, From: dropped + 1, Limit: deadLetters}, nil)
	require.NoError(t, err)
	require.Len(t, found.Messages, deadLetters)
	requireOneWait(found.Omitted)
}
