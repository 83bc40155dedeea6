package system

import (
	"fmt"
	"maps"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/signer"
	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/cmd/leat/internal/clitest"
	"leat/eventstore"
	"leat/eventstore/archive"
	"leat/eventstore/archive/archivetest"
	"leat/eventstore/domain"
	"leat/migrations/dbtest"
	"leat/queries"
)

// The tests of archives in a bucket share one server.
func TestBucket(t *testing.T) {
	t.Parallel()
	server := startS3(t)
	for name, test := range map[string]func(*testing.T, prefix, *process){
		"commands": bucketCommands, "faults": bucketFaults, "kills": bucketKills, "writers": bucketWriters, "refusals": bucketRefusals,
		"etags": bucketETags, "conflicts": bucketConflicts,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, database := dbtest.NewURL(t)
			broker := clitest.Serve(t, "--database-url", database, "--projections=false")
			broker.Leat("channel", "declare", "orders")
			broker.Leat("publish", "orders", `{"name": "Ada"}`, "--key", "c1")
			test(t, server.prefix(t), broker)
		})
	}
	t.Run("versions", func(t *testing.T) {
		t.Parallel()
		bucketVersions(t, server.prefix(t))
	})
	t.Run("disaster", func(t *testing.T) {
		t.Parallel()
		bucketDisaster(t, server.prefix(t))
	})
	t.Run("continuous", func(t *testing.T) {
		t.Parallel()
		continuousArchive(t, server.prefix(t))
	})
}

// requireWhole requires an archive that verifies and equals the log, in a prefix that has nothing else.
func requireWhole(t *testing.T, p prefix, broker *process) archive.Manifest {
	t.Helper()
	m, err := archivetest.Manifest(p.url)
	require.NoError(t, err)
	_, err = archive.Verify(t.Context(), archive.VerifyConfig{Dir: p.url})
	require.NoError(t, err)
	require.Equal(t, broker.Leat("log", "--to", m.Files[len(m.Files)-1].To.String()), broker.Leat("log", "--archive", p.url))
	for _, name := range slices.DeleteFunc(p.files(), archivetest.IsSharedIndex) { // a killed merge leaves its index for a day
		listed := slices.ContainsFunc(m.Files, func(f archive.File) bool { return strings.HasPrefix(name, f.Name) })
		require.True(t, listed || name == "manifest.json", "%s is left over", name)
	}
	return m
}

func bucketCommands(t *testing.T, p prefix, broker *process) {
	broker.Leat("archive", "--to", p.url)
	broker.Leat("publish", "orders", `{"name": "Bob"}`, "--key", "c2")
	broker.Leat("archive", "--to", "S3"+p.url[2:]+"/", "--format", "parquet")
	require.Len(t, requireWhole(t, p, broker).Files, 2)
	trace := broker.Leat("trace", messageOf(broker, "Ada"), "--archive", p.url)
	require.Regexp(t, `published +orders, key c1`, trace)

	require.NotContains(t, broker.Leat("erase", "--key", "c1", "--archive", p.url, "--yes"), "versioned")
	require.NotContains(t, broker.Leat("log", "--archive", p.url), "Ada")
	requireWhole(t, p, broker)
	require.Contains(t, command(t.Context(), "", "verify", "--archive", p.url).Out, "the archive matches its seals")

	empty := dbtest.URL(dbtest.NewEmpty(t))
	restored := command(t.Context(), "", "restore", "--archive", p.url, "--database-url", empty, "--token-file", t.TempDir()+"/token")
	require.Equal(t, exitOK, restored.Code, restored.Errs)
	require.JSONEq(t, `{"name": "Bob"}`, clitest.InDatabase(t, empty, `select string_agg(convert_from(payload, 'utf8'), '') from leat.events`))
}

// Each request fails once, before or after the server has handled it. Downloads break off, and listings come in pages.
func bucketFaults(t *testing.T, p prefix, broker *process) {
	var (
		seen        sync.Map
		pages, cuts atomic.Int64
	)
	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		_, again := seen.LoadOrStore(r.Method+r.URL.String()+r.Header.Get("Content-Md5"), true)
		query := r.URL.Query()
		switch {
		case !again && r.Method == http.MethodGet:
			refuse(w, http.StatusServiceUnavailable, "SlowDown")
		case !again:
			recorded(r, pass)
			refuse(w, http.StatusServiceUnavailable, "ServiceUnavailable")
		case query.Has("list-type"):
			if query.Get("continuation-token") != "" {
				pages.Add(1)
			}
			query.Set("max-keys", "2")
			r.URL.RawQuery = query.Encode()
			pass.ServeHTTP(w, signer.SignV4(*r, s3Key, s3Secret, "", s3Region))
		case r.Method == http.MethodGet:
			response := recorded(r, pass)
			maps.Copy(w.Header(), response.Header())
			w.WriteHeader(response.Code)
			body := response.Body.Bytes()
			if len(body) > 400 && response.Code < 300 {
				body = body[:len(body)/2]
				cuts.Add(1)
			}
			_, _ = w.Write(body)
		default:
			pass.ServeHTTP(w, r)
		}
	})
	broker.Leat("archive", "--to", p.url, "--format", "parquet")
	broker.Leat("erase", "--key", "c1", "--yes")
	broker.Leat("archive", "--to", p.url, "--format", "ndjson")
	requireWhole(t, p, broker)
	require.Positive(t, pages.Load())
	require.Positive(t, cuts.Load())
}

// S3 answers 409 if two conditional writes overlap, which says nothing about the condition.
func bucketConflicts(t *testing.T, p prefix, broker *process) {
	var seen sync.Map
	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		_, again := seen.LoadOrStore(r.URL.Path+r.Header.Get("Content-Md5"), true)
		if r.Method == http.MethodPut && !again {
			refuse(w, http.StatusConflict, "ConditionalRequestConflict")
		} else {
			pass.ServeHTTP(w, r)
		}
	})
	broker.Leat("archive", "--to", p.url)
	requireWhole(t, p, broker)
}

// bucketKills repeatedly kills an archiving process that adds one file and rewrites another: after its first write,
// then after its second, and so on.
func bucketKills(t *testing.T, p prefix, broker *process) {
	broker.Leat("archive", "--to", p.url)
	for n, finished := int64(1), false; !finished; n++ {
		broker.Leat("erase", "--key", "c1", "--yes")
		broker.Leat("publish", "orders", `{"name": "Ada"}`, "--key", "c1")
		var writes atomic.Int64
		reached := make(chan struct{})
		p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
			if r.Method == http.MethodGet || r.Method == http.MethodHead || path.Base(r.URL.Path) == "lock.json" || writes.Add(1) != n {
				pass.ServeHTTP(w, r)
				return
			}
			recorded(r, pass)
			close(reached)
			<-r.Context().Done()
		})
		run := startProcess(t, broker.Args("archive", "--to", p.url)...)
		select {
		case <-reached:
			run.Stop(syscall.SIGKILL)
			require.Contains(t, p.files(), "lock.json")
		case <-run.Done:
			require.Equal(t, exitOK, run.Wait(), run.Log())
			require.Greater(t, n, int64(8), "the run was to write more")
			finished = true
		}
		// Make the killed writer's lease on the archive look a minute old to the next process.
		p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
			response := recorded(r, pass)
			maps.Copy(w.Header(), response.Header())
			w.Header().Set("Date", time.Now().Add(time.Minute).UTC().Format(http.TimeFormat))
			w.WriteHeader(response.Code)
			_, _ = w.Write(response.Body.Bytes())
		})
		broker.Leat("log", "--archive", p.url)
		broker.Leat("archive", "--to", p.url)
		require.Equal(t, 1, strings.Count(broker.Leat("log", "--archive", p.url), "Ada"), "after write %d", n)
	}
	requireWhole(t, p, broker)
}

// bucketWriters freezes an archive writer just before a write. Other writers are locked out while it renews its lease,
// and it cannot damage the archive once the lease has expired.
func bucketWriters(t *testing.T, p prefix, broker *process) {
	broker.Leat("archive", "--to", p.url)
	for round, before := range []string{"the claim", "a file", "the manifest"} {
		broker.Leat("publish", "orders", strconv.Itoa(round))
		var writes, manifests atomic.Int64
		frozen, thaw := make(chan struct{}), make(chan struct{})
		p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
			if name := path.Base(r.URL.Path); r.Method == http.MethodPut && name != "lock.json" {
				stop := writes.Add(1) == int64(round+1) && before != "the manifest"
				if stop || name == "manifest.json" && manifests.Add(1) == 2 && before == "the manifest" {
					close(frozen)
					select {
					case <-thaw:
					case <-t.Context().Done():
					}
				}
			}
			pass.ServeHTTP(w, r)
		})
		slow := broker.Go("archive", "--to", p.url)
		select {
		case <-frozen:
		case <-slow.Done:
			require.FailNow(t, "the writer has ended", slow.Log())
		}
		if round == 0 {
			require.Contains(t, broker.Exits(exitFailed, "", "archive", "--to", p.url).Errs, "is being written by another")
		}
		require.Eventually(t, func() bool { // retry, because an in-flight lease renewal may undo the forced expiry
			p.expireLease()
			return command(t.Context(), "", broker.Args("archive", "--to", p.url)...).Code == exitOK
		}, timeout, time.Millisecond)
		written, err := archivetest.Manifest(p.url)
		require.NoError(t, err)

		close(thaw)
		require.Equal(t, exitFailed, slow.Wait(), "frozen before %s", before)
		require.Contains(t, slow.Log(), "was changed by another writer")
		p.heal()
		broker.Leat("archive", "--to", p.url)
		require.Equal(t, written.Files, requireWhole(t, p, broker).Files)
	}
}

func bucketRefusals(t *testing.T, p prefix, broker *process) {
	fails := func(want string, args ...string) {
		t.Helper()
		require.Contains(t, broker.Exits(exitFailed, "", args...).Errs, want)
	}
	fails("NoSuchBucket", "log", "--archive", "s3://no-such-bucket/leat")
	fails("there is no archive", "log", "--archive", p.url)
	output, code := runWith(t, []string{"AWS_SECRET_ACCESS_KEY=wrong"}, broker.Args("archive", "--to", p.url)...)
	require.Equal(t, exitFailed, code)
	require.Contains(t, output, "SignatureDoesNotMatch")

	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		r.Header.Del("If-Match")
		r.Header.Del("If-None-Match")
		r.URL.Host = r.Host
		pass.ServeHTTP(w, signer.SignV4(*r, s3Key, s3Secret, "", s3Region))
	})
	fails("ignores conditional writes", "archive", "--to", p.url)
	require.Empty(t, p.files())

	// A bucket outage must not be reported as a tampered archive.
	p.heal()
	broker.Leat("archive", "--to", p.url)
	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if strings.HasSuffix(r.URL.Path, ".zst") {
			refuse(w, http.StatusForbidden, "AccessDenied")
		} else {
			pass.ServeHTTP(w, r)
		}
	})
	require.Equal(t, exitFailed, command(t.Context(), "", "verify", "--archive", p.url).Code)
}

// Ceph and DigitalOcean Spaces match only an ETag without quotes. Leat uses that spelling only if it is enforced too.
func bucketETags(t *testing.T, p prefix, broker *process) {
	unquoted := func(handle s3Fault) {
		p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
			switch condition := r.Header.Get("If-Match"); {
			case condition == "":
				pass.ServeHTTP(w, r)
			case condition[0] == '"':
				refuse(w, http.StatusPreconditionFailed, "PreconditionFailed")
			default:
				handle(w, r, pass)
			}
		})
	}
	unquoted(func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		refuse(w, http.StatusPreconditionFailed, "PreconditionFailed")
	})
	require.Contains(t, broker.Exits(exitFailed, "", "archive", "--to", p.url).Errs, "refuses a conditional write (If-Match)")
	unquoted(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		r.Header.Del("If-Match")
		r.URL.Host = r.Host
		pass.ServeHTTP(w, signer.SignV4(*r, s3Key, s3Secret, "", s3Region))
	})
	require.Contains(t, broker.Exits(exitFailed, "", "archive", "--to", p.url).Errs, "ignores conditional writes")
	require.Empty(t, p.files())

	unquoted(func(w http.ResponseWriter, r *http.Request, pass http.Handler) { pass.ServeHTTP(w, r) }) // the server checks the signature
	broker.Leat("archive", "--to", p.url)
	broker.Leat("erase", "--key", "c1", "--archive", p.url, "--yes")
	requireWhole(t, p, broker)
}

// Every erasure that reaches a versioned bucket says once that the old files stay.
func bucketVersions(t *testing.T, p prefix) {
	_, database := dbtest.NewURL(t)
	broker := clitest.Serve(t, "--database-url", database, "--projections=false")
	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `{"name": "Ada"}`, "--key", "c1")
	const bucket, location = "versioned", "s3://versioned/leat"
	const warning = "The bucket of " + location + " is versioned, so the old versions"
	require.NoError(t, p.direct.MakeBucket(t.Context(), bucket, minio.MakeBucketOptions{}))
	require.NoError(t, p.direct.EnableVersioning(t.Context(), bucket))
	broker.Leat("archive", "--to", location)
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--archive", location, "--dry-run"), warning)

	// Faults are chosen by the first segment of the path, which is empty for another bucket.
	p.faults.Store("", s3Fault(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if r.URL.Query().Has("versioning") && strings.HasPrefix(r.URL.Path, "/"+bucket) {
			refuse(w, http.StatusForbidden, "AccessDenied")
		} else {
			pass.ServeHTTP(w, r)
		}
	}))
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--archive", location, "--yes"), warning)

	archiver := clitest.Serve(t, "--database-url", database, "--projections=false", "--archive", location)
	for _, args := range [][]string{{"--yes"}, {"--dry-run"}, {"--yes", "--archive", location}} {
		require.Equal(t, 1, strings.Count(archiver.Leat(append([]string{"erase", "--key", "c1"}, args...)...), warning), args)
	}
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--yes"), "If the bucket of "+location+" is versioned")
}

// continuousArchive tests two brokers that archive to an S3 bucket through a temporary outage. Retention runs without
// being told to wait for the archive.
func continuousArchive(t *testing.T, p prefix) {
	pool, database := dbtest.NewURL(t)
	dbtest.Partitions(t, pool, 1000)
	flags := []string{"--database-url", database, "--projections=false", "--archive", p.url, "--archive-interval", "300ms"}
	broker, second := clitest.Serve(t, flags...), clitest.Serve(t, flags...)
	await := func(what string, reached func(*api.Archive) bool) {
		t.Helper()
		var state *api.Archive
		require.Eventually(t, func() bool {
			state = clitest.Value[api.Status](broker, "status").Archive
			return reached(state)
		}, timeout, 100*time.Millisecond, "%s: %s", what, sight(func() string { return fmt.Sprintf("%+v", state) }))
	}
	complete := func(a *api.Archive) bool {
		return a.LagSeconds == 0 && a.PendingErasures == 0 && a.Failure == "" && a.Files > 0
	}

	broker.Leat("channel", "declare", "orders")
	broker.Leat("publish", "orders", `{"name": "Ada"}`, "--key", "c1")
	await("the first files", func(a *api.Archive) bool { // zero lag is not enough: it ignores events after a still uncommitted one
		return complete(a) && strings.Contains(command(t.Context(), "", "log", "--archive", p.url).Out, "Ada")
	})

	p.inject(func(w http.ResponseWriter, r *http.Request, pass http.Handler) {
		if r.Method == http.MethodPut && path.Base(r.URL.Path) != "lock.json" {
			refuse(w, http.StatusForbidden, "AccessDenied")
		} else {
			pass.ServeHTTP(w, r)
		}
	})
	broker.Leat("publish", "orders", `{"name": "Bob"}`, "--header", "customer=2")
	broker.Leat("publish", "orders", `{"name": "Cem"}`, "--key", "c3")
	broker.Leat("purge", "orders", "--yes")
	clitest.InDatabase(t, database, `select setval('leat.position_seq', last_value + 1000) from leat.position_seq; select leat_core.make_partitions(1000)`)
	broker.Leat("publish", "orders", `{"name": "Dan"}`)
	broker.Leat("log", "seal")
	await("the failure", func(a *api.Archive) bool { // the doctor reports a lag only once it has reached a second
		return strings.Contains(a.Failure, "AccessDenied") && a.LagSeconds >= 1
	})
	require.Contains(t, broker.Leat("status"), "; fails: ")
	require.Contains(t, command(t.Context(), "", broker.Args("doctor")...).Out, "and retention waits for it")
	require.Contains(t, string(second.Get("/metrics")), "leat_archive_failed 1")
	retention := eventstore.Retention{Store: eventstore.New(pool), Age: 1}
	state, err := retention.State(t.Context())
	require.NoError(t, err)
	require.True(t, slices.ContainsFunc(state.Partitions[0].Pins, func(pin domain.LogPin) bool { return pin.What == "unarchived" }))
	dropped, err := retention.Drop(t.Context())
	require.NoError(t, err)
	require.Zero(t, dropped)

	p.heal()
	await("the recovery", complete)
	dropExpired(t, pool)
	require.NotContains(t, broker.Exits(exitRefused, "", "log").Out, "Bob") // only the database

	// Erasure also finds messages that retention has dropped from the log and that remain only in the archive.
	require.Contains(t, broker.Leat("erase", "--key", "c1", "--reason", "asked", "--yes"), "The broker now erases the messages in "+p.url)
	await("the erasure", complete)
	require.Contains(t, second.Leat("erase", "--header", "customer=2", "--archive", p.url, "--yes"), "1 more were only in the archive")
	await("the record of the erasure", complete)
	archived := broker.Leat("log", "--archive", p.url)
	for text, kept := range map[string]bool{"Ada": false, `"c1"`: false, "Bob": false, "Cem": true, "Dan": true, "asked": true} {
		require.Equal(t, kept, strings.Contains(archived, text), text)
	}
	require.Contains(t, command(t.Context(), "", "verify", "--archive", p.url).Out, "the archive matches its seals")

	// Without new events, the archive has no lag, and no further archiving is due.
	require.Eventually(t, func() bool {
		state, err := queries.New(pool).Archive(t.Context())
		return err == nil && !state.Due && state.Lag == 0
	}, timeout, 50*time.Millisecond)
}
