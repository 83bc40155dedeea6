package eventstore_test

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"leat/eventstore"
	"leat/eventstore/domain"
)

// lines is an io.Writer that captures a logger's output line by line.
type lines chan string

func (l lines) Write(line []byte) (int, error) {
	l <- string(line)
	return len(line), nil
}

// A task records its last result, and logs a line when it starts failing and when it recovers.
func TestTasks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		log := make(lines, 10)
		tasks := &eventstore.Tasks{Logger: slog.New(slog.NewTextHandler(log, nil))}
		ctx, stop := context.WithCancel(t.Context())
		began := time.Now()
		results := []error{
			domain.NewError(domain.ViewsRebuilding, "wait"), errors.New("no table"), errors.New("no table"), nil,
		}
		ended := make(chan error, 1)
		go func() {
			ended <- tasks.Every(ctx, time.Minute, "sweep", func(context.Context) error {
				<-time.After(time.Second)
				result := results[0]
				results = results[1:]
				return result
			})
		}()
		// at returns the task's state during the pause after the given number of runs.
		at := func(runs int) eventstore.Task {
			<-time.After(time.Until(began.Add(time.Duration(runs)*61*time.Second - time.Second)))
			return tasks.List()[0]
		}
		<-time.After(time.Millisecond)
		require.Equal(t, eventstore.Task{Name: "sweep", SucceededAt: began}, tasks.List()[0])
		require.Zero(t, at(1).Failed)
		require.ErrorIs(t, at(1).Err, &domain.Error{Code: domain.ViewsRebuilding})
		require.Empty(t, log)

		failed := at(3)
		require.Equal(t, eventstore.Task{
			Name: "sweep", StartedAt: began.Add(122 * time.Second), Took: time.Second, Err: errors.New("no table"), Failed: 2, SucceededAt: began,
		}, failed)
		require.Contains(t, <-log, "no table")
		require.Empty(t, log, "the second failure is no news")

		works := at(4)
		require.NoError(t, works.Err)
		require.Equal(t, began.Add(184*time.Second), works.SucceededAt)
		require.Contains(t, <-log, "works again")
		stop()
		require.NoError(t, <-ended)
	})
}
