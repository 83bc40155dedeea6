package lookup

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/eventstore/archive/internal/codec"
	"leat/eventstore/archive/internal/index"
	"leat/eventstore/archive/internal/layout"
	"leat/eventstore/archive/internal/storage"
	"leat/eventstore/domain"
	"leat/eventstore/wire"
)

// requestCounter counts the reads of a store, by the extension of their files.
type requestCounter struct {
	storage.Store
	mu    sync.Mutex
	reads map[string]int
}

func (c *requestCounter) With(context.Context) storage.Store { return c }

func (c *requestCounter) count(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.reads[name[strings.LastIndex(name, ".")+1:]]++
}

func (c *requestCounter) Open(name string, size int64) (storage.File, error) {
	c.count(name)
	return c.Store.Open(name, size)
}

func (c *requestCounter) ReadFile(name string) ([]byte, error) {
	c.count(name)
	return c.Store.ReadFile(name)
}

func (c *requestCounter) ReadRange(name string, offset, size int64) ([]byte, error) {
	c.count(name)
	return c.Store.ReadRange(name, offset, size)
}

const orderFiles = maxStepFiles + 8

// orders returns an archive with one order in each file. The last file has a copy of the third order instead.
func orders(t *testing.T) (*requestCounter, *layout.Manifest) {
	t.Helper()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	m, err := layout.ReadManifest(dir)
	require.NoError(t, err)
	for p := domain.Position(1); p <= orderFiles; p++ {
		e := wire.Event{Position: p, At: time.UnixMicro(int64(p)), Kind: "message.published", Channel: "sales", Actor: fmt.Sprint("shop/host-", p)}
		e.Messages = []domain.MessageID{domain.MessageID(p)}
		e.RoutingKey = new(fmt.Sprint("customer-", p))
		if p == orderFiles {
			e.Kind, e.Channel, e.Origins = "message.copied", "failed", []domain.MessageID{3}
		} else {
			e.Headers = fmt.Appendf(nil, `{"order": "no-%d", "type": "sale"}`, p)
			e.Data = fmt.Appendf(nil, `{"dedupId": "once-%d"}`, p)
		}
		f := layout.File{Format: codec.NDJSON, From: p, To: p, Digest: domain.Digest{byte(p)}, Previous: domain.Digest{byte(p - 1)}}
		f.Name = f.WantedName()
		require.NoError(t, f.Pack(dir, 1, func(w io.Writer) error {
			_, err := w.Write(e.AppendLine(nil))
			return err
		}))
		m.Files = append(m.Files, f)
	}
	require.NoError(t, m.Save(dir))
	return &requestCounter{Store: dir, reads: map[string]int{}}, &m
}

// searchInSteps goes backwards, with a new snapshot for each step. It returns the positions that it has visited.
func searchInSteps(t *testing.T, r *Reader, q *Query, events int64) (visited []domain.Position, steps int) {
	t.Helper()
	for high := domain.Position(orderFiles); high > 0; steps++ {
		require.NoError(t, r.Read(t.Context(), func(s *Snapshot) error {
			step, err := s.Step(q, 1, high, true, events)
			require.NoError(t, err)
			high = step.Low - 1
			_, err = step.Each(true, func(e *wire.Event) (bool, error) {
				visited = append(visited, e.Position)
				return true, nil
			})
			return err
		}))
	}
	return visited, steps
}

func TestAQuestionReadsOnlyTheFilesOfItsHits(t *testing.T) {
	t.Parallel()
	dir, _ := orders(t)
	for name, c := range map[string]struct {
		query Query
		want  []domain.Position
	}{
		"a typo":              {Query{Arrivals: true, Headers: []string{"sale", "no-xyz"}}, nil},
		"a key":               {Query{Key: "customer-7"}, []domain.Position{7}},
		"an actor":            {Query{Actor: "*/host-7"}, []domain.Position{7}},
		"a channel":           {Query{Channels: []string{"failed"}}, []domain.Position{orderFiles}},
		"an event's dedup ID": {Query{DedupID: "once-3"}, []domain.Position{3}},
		"a copy's dedup ID":   {Query{Arrivals: true, DedupID: "once-3"}, []domain.Position{orderFiles, 3}},
		"a copy's header":     {Query{Arrivals: true, Headers: []string{"no-3"}}, []domain.Position{orderFiles, 3}},
		"any value":           {Query{Arrivals: true, Value: "no-9"}, []domain.Position{9}},
	} {
		clear(dir.reads)
		visited, _ := searchInSteps(t, NewReader(dir, false), &c.query, 1)
		assert.Equal(t, c.want, visited, name)
		assert.Equal(t, orderFiles, dir.reads["filter"], "%s: all steps share one probe", name)
		assert.Equal(t, len(c.want), dir.reads["index"], name)
		assert.Equal(t, 2*len(c.want), dir.reads["zst"], "%s: a chunk and the file's tail", name)
	}
}

func TestASearchWithoutFiltersTakesSteps(t *testing.T) {
	t.Parallel()
	dir, m := orders(t)
	r := NewReader(dir, false)
	q := &Query{Key: "customer-7"}
	searchInSteps(t, r, q, scanStepEvents)
	for i := range m.Files {
		m.Files[i].Filter = ""
	}
	require.NoError(t, m.Save(dir.Store))
	visited, steps := searchInSteps(t, r, q, scanStepEvents)
	assert.Equal(t, []domain.Position{7}, visited)
	assert.Equal(t, 2, steps)
	assert.Equal(t, orderFiles, dir.reads["index"])
}

func TestAheadFetchesInParallel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		next := 0
		for item, result := range Ahead(atMost(21, countUp), 8, func(n int) int {
			<-time.After(time.Second)
			return -n
		}) {
			require.Equal(t, []int{next, -next}, []int{item, result})
			next++
		}
		require.Equal(t, 21, next)
		require.Equal(t, 4*time.Second, time.Since(began), "1, 4, 8 and 8 at a time")
	})
}

func countUp(yield func(int) bool) {
	for n := 0; yield(n); n++ {
	}
}

func TestScansLeaveASlotAndWait(t *testing.T) {
	t.Parallel()
	dir, err := storage.At(t.Context(), t.TempDir())
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		r := NewReader(dir, false)
		var scans sync.WaitGroup
		for range 3 * maxConcurrentReads {
			scans.Go(func() {
				assert.NoError(t, r.Read(AsScan(t.Context()), func(*Snapshot) error {
					<-time.After(2 * readerTimeout)
					return nil
				}))
			})
		}
		synctest.Wait()
		began := time.Now()
		require.NoError(t, r.Read(t.Context(), func(*Snapshot) error { return nil }))
		require.Zero(t, time.Since(began))
		scans.Wait()
	})
}

func TestLongScansTakeTurns(t *testing.T) {
	t.Parallel()
	dir, _ := orders(t)
	for name, scan := range map[string]func(*Snapshot, func(*wire.Event) (bool, error)) error{
		"a search": func(s *Snapshot, visit func(*wire.Event) (bool, error)) error {
			return Each(s, Search{High: s.Last, May: index.MayArrive(nil)}, visit)
		},
		"a query": func(s *Snapshot, visit func(*wire.Event) (bool, error)) error {
			return s.Scan(&Query{}, 1, s.Last, false, visit)
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := NewReader(dir, false)
			var scans sync.WaitGroup
			var visits atomic.Int64
			for range maxConcurrentScans {
				scans.Go(func() {
					assert.NoError(t, r.Read(AsLongScan(t.Context()), func(s *Snapshot) error {
						return scan(s, func(*wire.Event) (bool, error) {
							visits.Add(1)
							<-time.After(time.Second)
							return true, nil
						})
					}))
				})
			}
			synctest.Wait()
			began := time.Now()
			require.NoError(t, r.Read(AsScan(t.Context()), func(*Snapshot) error { return nil }))
			assert.LessOrEqual(t, time.Since(began), maxStepFiles*time.Second, "%s: a step, not all files", name)
			scans.Wait()
			assert.EqualValues(t, maxConcurrentScans*orderFiles, visits.Load(), name)
			assert.Zero(t, len(r.scanSlots)+len(r.readSlots), name)
		})
	}
}

func TestALongScanOutwaitsSlowLookups(t *testing.T) {
	t.Parallel()
	dir, _ := orders(t)
	synctest.Test(t, func(t *testing.T) {
		r := NewReader(dir, false)
		var lookups sync.WaitGroup
		takeAllSlots := sync.OnceFunc(func() { // the last lookup gets its slot when the scan gives up its turn
			for range maxConcurrentReads {
				lookups.Go(func() {
					assert.NoError(t, r.Read(t.Context(), func(*Snapshot) error {
						<-time.After(2 * readerTimeout)
						return nil
					}))
				})
			}
			synctest.Wait()
		})
		visits := 0
		assert.NoError(t, r.Read(AsLongScan(t.Context()), func(s *Snapshot) error {
			return Each(s, Search{High: s.Last, May: index.MayArrive(nil)}, func(*wire.Event) (bool, error) {
				takeAllSlots()
				visits++
				return true, nil
			})
		}))
		lookups.Wait()
		assert.Equal(t, orderFiles, visits)
		assert.Zero(t, len(r.scanSlots)+len(r.readSlots))
	})
}

func TestSieve(t *testing.T) {
	t.Parallel()
	line := func(position int, kind, rest string) []byte {
		return fmt.Appendf(nil, `{"position":%d,"at":"2026-03-01T00:00:00Z","kind":"message.%s","channel":"sales",%s}`, position, kind, rest)
	}
	keeps := (&Query{Arrivals: true, Words: []string{"kelvin", `"id":4711`}}).Sieve()
	for i, c := range []struct {
		kind, rest string
		kept       bool
	}{
		{"published", `"payload":{"unit":"KELVIN","id": 4711}`, true},
		{"published", `"payload":["` + "\u212a" + `elvin",4711]`, true},
		{"published", `"payload":"\u006belvin 4711"`, true},
		{"published", `"payloadBase64":"a2VsdmluIDQ3MTE="`, true},
		{"published", `"payloadBase64":"a2VsdmluIDQ3MTI="`, false},
		{"published", `"payload":"celsius 4711"`, false},
		{"acked", `"data":"kelvin 4711"`, false},
		{"copied", `"originMessageIds":[5,6]`, false},
		{"copied", `"originMessageIds":[6,1]`, true},
		{"copied", `"originMessageIds":[6],"routingKey":"kelvin"`, true},
		{"copied", `"originMessageIds":[99]`, true},
	} {
		assert.Equal(t, c.kept, keeps(line(i+1, c.kind, c.rest)), c.rest)
	}
	assert.True(t, keeps([]byte(`{"kind":"message.acked","position":20}`)), "a line in another form")
}
