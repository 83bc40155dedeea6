package integration_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

const (
	racingWriters     = 16
	seatsPerCourse    = 3
	coursesPerStudent = 2
)

// TestRulesAcrossEntities checks what the section of that name in docs/guides/event-sourcing.md claims.
func TestRulesAcrossEntities(t *testing.T) {
	t.Parallel()
	c := setup(t)
	const stream = "enrolments"
	_, err := c.DeclareChannel(t.Context(), stream, api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{Versioned: new(true)}})
	require.NoError(t, err)
	events := func(t *testing.T, key string) int {
		t.Helper()
		page, err := c.Load(t.Context(), stream, key)
		require.NoError(t, err)
		return len(page.Messages)
	}

	t.Run("a course is not overbooked", func(t *testing.T) {
		raceWriters(t, func(n int, loaded func()) error {
			return appendUnderBoth(t.Context(), c, stream, map[string]int{"course-go": seatsPerCourse, fmt.Sprint("student-", n): coursesPerStudent}, loaded)
		})
		require.Equal(t, seatsPerCourse, events(t, "course-go"))
		enrolled := 0
		for n := range racingWriters {
			enrolled += events(t, fmt.Sprint("student-", n))
		}
		require.Equal(t, seatsPerCourse, enrolled, "a refused request stores neither of its messages")
	})

	t.Run("a student keeps the limit", func(t *testing.T) {
		raceWriters(t, func(n int, loaded func()) error {
			return appendUnderBoth(t.Context(), c, stream, map[string]int{fmt.Sprint("course-", n): seatsPerCourse, "student-ann": coursesPerStudent}, loaded)
		})
		require.Equal(t, coursesPerStudent, events(t, "student-ann"))
	})

	t.Run("a user name is taken once", func(t *testing.T) {
		raceWriters(t, func(n int, loaded func()) error {
			return appendUnderBoth(t.Context(), c, stream, map[string]int{"name-ann": 1, fmt.Sprint("user-", n): 1}, loaded)
		})
		require.Equal(t, 1, events(t, "name-ann"))
	})

	t.Run("update guards only its own key", func(t *testing.T) {
		raceWriters(t, func(n int, loaded func()) error {
			_, err := c.Update(t.Context(), stream, fmt.Sprint("unguarded-", n), func(api.KeyPage) ([]api.Message, error) {
				student, err := c.Load(t.Context(), stream, "student-bob")
				loaded()
				if err != nil || len(student.Messages) > 0 {
					return nil, err
				}
				// The student's key changes between the decision and its append.
				_, err = c.Publish(t.Context(), stream, api.Message{RoutingKey: "student-bob", Payload: []byte(`{}`)})
				return []api.Message{{Payload: []byte(`{}`)}}, err
			})
			return err
		})
		for n := range racingWriters {
			require.Equal(t, 1, events(t, fmt.Sprint("unguarded-", n)), "every writer commits its outdated decision")
		}
	})

	t.Run("checking a key does not change its version", func(t *testing.T) {
		raceWriters(t, func(n int, loaded func()) error {
			loaded()
			_, err := c.AppendIf(t.Context(), stream, fmt.Sprint("checked-", n), 0, map[string]int64{"student-cy": 0}, api.Message{Payload: []byte(`{}`)})
			return err
		})
	})

	t.Run("erasure by key leaves the other message", func(t *testing.T) {
		header := json.RawMessage(`{"student":"eve"}`)
		for _, key := range []string{"course-sql", "student-eve"} {
			_, err := c.Publish(t.Context(), stream, api.Message{RoutingKey: key, Headers: header, Payload: header})
			require.NoError(t, err)
		}
		_, err := c.Erase(t.Context(), api.EraseRequest{RoutingKey: new("student-eve")}, nil)
		require.NoError(t, err)
		require.Zero(t, events(t, "student-eve"))
		require.Equal(t, 1, events(t, "course-sql"))
		_, err = c.Erase(t.Context(), api.EraseRequest{Headers: header}, nil)
		require.NoError(t, err)
		require.Zero(t, events(t, "course-sql"))
	})
}

// raceWriters runs the writers concurrently. A writer's first call of loaded returns once all have called it, so
// that all make their first decision on the same state.
func raceWriters(t *testing.T, write func(n int, loaded func()) error) {
	t.Helper()
	var writers errgroup.Group
	var loading sync.WaitGroup
	loading.Add(racingWriters)
	for n := range racingWriters {
		writers.Go(func() error {
			done := sync.OnceFunc(loading.Done)
			defer done() // a writer that fails early must not block the others
			return write(n, func() {
				done()
				loading.Wait()
			})
		})
	}
	require.NoError(t, writers.Wait())
}

// appendUnderBoth stores an event under each key in one request, unless a key has reached its limit of events. After
// a conflict it decides again, as the manual's example does.
func appendUnderBoth(ctx context.Context, c *client.Client, stream string, limits map[string]int, loaded func()) error {
	for {
		publish, full := api.TransactionPublish{Channel: stream}, false
		publish.ExpectedVersions = map[string]int64{}
		for key, limit := range limits {
			page, err := c.Load(ctx, stream, key)
			if err != nil {
				return err
			}
			full = full || len(page.Messages) >= limit
			publish.ExpectedVersions[key] = page.Version
			publish.Messages = append(publish.Messages, api.Message{RoutingKey: key, Payload: []byte(`{}`)})
		}
		loaded()
		if full {
			return nil
		}
		_, err := c.Transact(ctx, api.Transaction{Publish: []api.TransactionPublish{publish}})
		if problem, ok := errors.AsType[*api.Problem](err); !ok || problem.Code != domain.VersionConflict {
			return err
		}
	}
}
