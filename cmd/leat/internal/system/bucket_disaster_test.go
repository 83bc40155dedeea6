package system

import (
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/migrations/dbtest"
)

// badBucket lets every third write fail, in turns, and can hold the upload of a file.
type badBucket struct {
	writes atomic.Int64
	hold   atomic.Pointer[heldUpload] // for the next file
}

type heldUpload struct {
	name    chan string
	proceed chan bool // false refuses the upload for good, which fails the run
}

func (b *badBucket) serve(w http.ResponseWriter, r *http.Request, pass http.Handler) {
	if r.Method != http.MethodPut {
		pass.ServeHTTP(w, r)
		return
	}
	if strings.HasSuffix(r.URL.Path, ".zst") {
		if held := b.hold.Swap(nil); held != nil {
			held.name <- path.Base(r.URL.Path)
			if !<-held.proceed {
				refuse(w, http.StatusForbidden, "AccessDenied")
				return
			}
		}
	}
	switch b.writes.Add(1) % 9 {
	case 0:
		refuse(w, http.StatusServiceUnavailable, "SlowDown")
	case 3:
		refuse(w, http.StatusConflict, "ConditionalRequestConflict")
	case 6: // the response is lost
		recorded(r, pass)
		refuse(w, http.StatusInternalServerError, "InternalError")
	default:
		pass.ServeHTTP(w, r)
	}
}

// bucketDisaster archives through failed and slow writes, beside retention. In each round, two customers are erased during an
// upload: one in that file, and one that only the archive has. Then the upload succeeds, or fails, or the broker is killed. In the
// end, the bucket alone has to bring back all other messages, once each.
func bucketDisaster(t *testing.T, p prefix) {
	pool, database := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1000)
	var bucket badBucket
	p.inject(bucket.serve)
	flags := []string{"--database-url", database, "--projections=false", "--archive", p.url, "--archive-interval", "200ms"}
	broker := serveProcess(t, flags...)
	catchUp := func() {
		var state *api.Archive
		last := clitest.InDatabase(t, database, `select max(position) from leat.events where kind not in ('log.sealed', 'log.archived')`)
		require.Eventually(t, func() bool {
			state = clitest.Value[api.Status](broker, "status").Archive
			return state.PendingErasures == 0 &&
				clitest.InDatabase(t, database, `select not unfinished and archived_to >= `+last+` from leat.archiver`) == "t"
		}, 4*timeout, 200*time.Millisecond, "%s", sight(func() string { return fmt.Sprintf("%+v", state) }))
	}
	publish := func(customers ...string) {
		clitest.InDatabase(t, database, `select leat.publish('orders', to_json(c)::text, c) from unnest('{`+strings.Join(customers, ",")+`}'::text[]) c`)
	}
	broker.Leat("channel", "declare", "orders")
	publish("erased-old-succeeds", "erased-old-fails", "erased-old-killed", "acked")
	broker.Leat("consume", "orders", "--count", "4")
	clitest.InDatabase(t, database, `select pg_advisory_xact_lock(leat_core.lock_class('partitions'), 1); -- the broker may be holding it
		select leat_core.make_partitions(1000), leat_core.end_partition('0')`)
	publish("waiting")
	catchUp()
	dropExpired(t, pool)
	require.NotContains(t, broker.Exits(exitRefused, "", "log").Out, "erased-old") // only the database

	for _, round := range []string{"succeeds", "fails", "killed"} {
		catchUp()
		held := &heldUpload{name: make(chan string, 1), proceed: make(chan bool, 1)}
		t.Cleanup(func() { close(held.proceed) })
		bucket.hold.Store(held)
		publish("erased-new-"+round, round)
		require.Eventually(t, func() bool { return len(held.name) > 0 }, timeout, 10*time.Millisecond, "there is no upload")
		broker.Leat("erase", "--key", "erased-new-"+round, "--yes")
		broker.Leat("erase", "--key", "erased-old-"+round, "--yes")
		if round == "killed" {
			broker.Stop(syscall.SIGKILL)
		}
		held.proceed <- round != "fails"
		if round == "killed" { // and once more, while the erasures rewrite a file
			killDuringRewrite(t, p, &bucket, flags)
			broker = serveProcess(t, flags...)
		}
		catchUp()
		if round == "succeeds" {
			require.Contains(t, broker.Leat("log", "--kind", "log.archived"), <-held.name, "the upload has to count")
		}
	}
	broker.Stop(syscall.SIGKILL)

	m, err := archivetest.Manifest(p.url)
	require.NoError(t, err)
	listed := []string{"manifest.json", "lock.json"}
	for _, f := range m.Files {
		listed = append(listed, f.Name, f.Name+".tree", f.Name+".index", f.Name+".filter")
	}
	require.Subset(t, listed, slices.DeleteFunc(p.files(), archivetest.IsSharedIndex), "a file that is left over may have erased data")
	require.Contains(t, command(t.Context(), "", "verify", "--archive", p.url).Out, "the archive matches its seals")
	require.NotContains(t, command(t.Context(), "", "log", "--archive", p.url).Out, "erased-")

	empty := dbtest.URL(dbtest.NewEmpty(t))
	restored := command(t.Context(), "", "restore", "--archive", p.url, "--database-url", empty)
	require.Equal(t, exitOK, restored.Code, restored.Errs)
	require.Equal(t, `"acked" "waiting" "succeeds" "fails" "killed"`,
		clitest.InDatabase(t, empty, `select string_agg(convert_from(payload, 'utf8'), ' ' order by position) from leat.events`))
	require.Equal(t, "fails killed succeeds waiting",
		clitest.InDatabase(t, empty, `select string_agg(routing_key, ' ' order by routing_key) from leat.poll('orders', 100)`))
}

// killDuringRewrite starts a broker, and kills it when an erasure has replaced a file, but not yet deleted the old one.
func killDuringRewrite(t *testing.T, p prefix, bucket *badBucket, flags []string) {
	t.Helper()
	m, err := archivetest.Manifest(p.url)
	require.NoError(t, err)
	var reached atomic.Bool
	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		listed := slices.ContainsFunc(m.Files, func(f archive.File) bool { return f.Name == path.Base(r.URL.Path) })
		if r.Method == http.MethodDelete && listed {
			reached.Store(true)
			<-r.Context().Done()
			return
		}
		bucket.serve(w, r, pass)
	})
	p.expireLease()
	broker := serveProcess(t, flags...)
	require.Eventually(t, reached.Load, 4*timeout, 10*time.Millisecond, "no file is rewritten")
	broker.Stop(syscall.SIGKILL)
	p.inject(bucket.serve)
	p.expireLease()
}
