package outbox

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/migrations/dbtest"
)

func TestSetAside(t *testing.T) {
	t.Parallel()
	run := withApps(t)
	const conflictsSQL = `select leat.publish_batch($1, '{1,2,3,4,5,6}'::text[], dedup_ids => '{a,a,b,a,b}')`

	run("a row holds nothing back, and waits for an operator", func(t *testing.T, a *app) {
		stream, f, url := a.stream("s"), a.forwarder(), dbtest.URL(a.db)
		a.exec(conflictsSQL, stream)
		f.drain()
		require.Equal(t, "1 3 6", a.stored(stream))
		require.Len(t, f.requests, 3, "one void decides all conflicts")
		require.Regexp(t, `set aside.* count=3 firstRow=2 lastRow=5`, f.log.String())
		status := a.status()
		require.Equal(t, []int64{0, 3}, []int64{status.Waiting, status.SetAside})
		require.Equal(t, SetAsideRow{2, stream, setAsideError}, status.SetAsideRows[0])
		require.Positive(t, status.OldestSetAsideSeconds)
		require.Empty(t, status.Refused)

		_, err := Send(t.Context(), url, 3)
		require.ErrorIs(t, err, ErrNotSetAside)
		sent, err := Send(t.Context(), url, 4)
		require.NoError(t, err)
		require.Equal(t, Sent{4, stream}, sent)
		skipped, err := Skip(t.Context(), url, 2, false)
		require.NoError(t, err)
		require.Equal(t, Skipped{stream, 1}, skipped)
		f.drain()
		require.Equal(t, "1 3 6 4", a.stored(stream))

		a.exec(conflictsSQL, stream)
		a.exec(conflictsSQL, a.stream("other"))
		f.drain()
		a.publish(stream, "7")
		skipped, err = Skip(t.Context(), url, 5, true)
		require.NoError(t, err)
		require.Equal(t, Skipped{stream, 4}, skipped)
		status = a.status()
		require.Equal(t, []int64{1, 3}, []int64{status.Waiting, status.SetAside})
	})

	run("the decision outlasts its forwarder", func(t *testing.T, a *app) {
		stream, first, second := a.stream("s"), a.forwarder(), a.forwarder()
		a.exec(conflictsSQL, stream)
		first.intercept = func(pass func() (*http.Response, error)) (*http.Response, error) {
			first.intercept = func(pass func() (*http.Response, error)) (*http.Response, error) {
				response, err := pass()
				require.NoError(t, err)
				require.NoError(t, response.Body.Close())
				return nil, errLost
			}
			return pass()
		}
		require.ErrorIs(t, first.drainOrFail(), errLost)
		second.drain()
		require.Len(t, second.requests, 1)
		require.Equal(t, "1 3 6", a.stored(stream))
		require.EqualValues(t, 3, a.status().SetAside)
	})

	run("an outbox that lacks the table holds the channel back until the migration", func(t *testing.T, a *app) {
		a.exec(`drop table leat.outbox_set_aside; alter table leat.outbox_state drop duplicates, drop unroutable`)
		stream := a.stream("s")
		a.exec(`select leat.publish_batch($1, '{1,1,2,3}'::text[], dedup_ids => '{a,a,a}')`, stream)
		a.exec(`alter table leat.outbox drop client`)
		f := a.forwarder()
		f.drain()
		require.Equal(t, "1", a.stored(stream))
		require.Regexp(t, `^dedup_conflict.*Apply the migration`, a.status().LastError)

		a.exec(SQL)
		a.exec(`select leat.publish_batch($1, '{4}'::text[], actor => 'checkout')`, stream)
		a.endBackoff()
		f.drain()
		require.Equal(t, "1 3 4", a.stored(stream))
		require.Contains(t, f.requests[len(f.requests)-1], `"client":"checkout"`)
		status := a.status()
		require.EqualValues(t, 1, status.SetAside)
		require.Empty(t, status.Refused)
	})
}
