package httpapi_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"leat/api"
	"leat/eventstore/domain"
)

// entity is a key of a versioned stream, whose snapshots go to the stream "snapshots".
type entity struct {
	site
	stream, key string
}

func (e entity) add(person string) domain.MessageID {
	return e.publish(e.stream, fmt.Sprintf(`{"routingKey":%q,"payload":1,"headers":{"person":%q}}`, e.key, person))
}

func (e entity) load(query string) api.KeyPage {
	return read[api.KeyPage](e.must(200, "GET", "/v1/streams/"+e.stream+"/keys/-?routingKey="+e.key+"&"+query, ""))
}

// snapshot returns the payload of a snapshot of the key as it is now.
func (e entity) snapshot(state string) string {
	page := e.load("snapshot=0")
	return fmt.Sprintf(`{"version":%d,"state":%q,"basis":%q}`, page.Version, state, page.Basis)
}

// store appends a snapshot as the clients do.
func (e entity) store(status int, payload string) reply {
	version := entity{e.site, "snapshots", e.key}.load("").Version
	return e.must(status, "POST", "/v1/channels/snapshots/messages",
		fmt.Sprintf(`{"messages":[{"routingKey":%q,"payload":%s,"expectedVersion":%d}]}`, e.key, payload, version))
}

// states lists those of all snapshots in the log.
func (s site) states() string {
	return s.sql(`select coalesce(string_agg(convert_from(payload, 'utf8')::jsonb ->> 'state', ' ' order by position), '') from leat.events`)
}

func (s site) erase(body string, args ...any) api.Erasure {
	return read[api.Erasure](s.must(200, "POST", "/v1/erase", fmt.Sprintf(body, args...)))
}

func setupEntities(t *testing.T) site {
	t.Helper()
	s := setup(t)
	for _, stream := range []string{"s", "other", "snapshots"} {
		s.declare(stream, versionedStream)
	}
	return s
}

func TestErasureReachesSnapshots(t *testing.T) {
	t.Parallel()
	s := setupEntities(t)
	s.declare("copies", `{}`)
	s.must(201, "PUT", "/v1/links", `{"source":"snapshots","target":"copies"}`)
	ann, bob, namesake := entity{s, "s", "ann"}, entity{s, "s", "bob"}, entity{s, "other", "ann"}
	ann.add("ann")
	before := ann.snapshot("before")
	ann.add("eve")
	ann.store(201, before) // after the event, as an update stores it
	ann.store(201, ann.snapshot("with"))
	for _, e := range []entity{bob, namesake} {
		e.add("x")
		e.add("x")
		e.store(201, e.snapshot(e.stream+"/"+e.key))
	}
	s.sql(`select leat_core.index_keys(1)`)
	ann.add("ann")
	late := ann.snapshot("late")
	ann.store(201, ann.snapshot("later"))
	ann.store(201, fmt.Sprintf(`{"version":3,"basis":%q}`, ann.load("snapshot=0").Basis)) // no snapshot

	unaffected := bob.snapshot("unaffected")
	counted := s.erase(`{"headers":{"person":"eve"},"dryRun":true}`)
	require.Equal(t, "before with s/bob other/ann later", s.states())
	erased := s.erase(`{"headers":{"person":"eve"}}`)
	require.Equal(t, "before s/bob other/ann", s.states())
	require.Equal(t, []int64{3, 2, 3, 2, 2}, []int64{counted.Messages, counted.Snapshots, erased.Messages, erased.Snapshots, erased.Purged})
	require.Nil(t, counted.Effects)

	require.Contains(t, ann.store(409, late).problem().Detail, "may contain an erased event")
	bob.store(201, unaffected)
	ann.store(201, ann.snapshot("without"))
	s.erase(`{"routingKey":"ann","channel":"s"}`)
	require.Equal(t, "s/bob other/ann unaffected", s.states())
	s.viewsAgree()
}

func TestErasureReachesSnapshotsInRarePlaces_Long(t *testing.T) {
	t.Parallel()
	s := setupEntities(t)
	s.declare("late", `{"kind":"stream"}`)
	s.must(201, "PUT", "/v1/links", `{"source":"other","target":"s"}`)
	versionedLater, keyless, copied, old := entity{s, "late", "a"}, entity{s, "s", ""}, entity{s, "s", "c"}, entity{s, "s", "d"}
	ids := []any{versionedLater.add("x"), keyless.add("x"), entity{s, "other", "c"}.add("x"), old.add("x")}
	s.must(200, "PATCH", "/v1/channels/late", `{"policy":{"versioned":true}}`)
	for _, e := range []entity{versionedLater, keyless, copied} {
		e.store(201, e.snapshot("x"))
	}
	basis := domain.ParseBasis(old.load("snapshot=0").Basis) // that of 1.5.0 has no log ID
	require.NoError(t, s.pool.QueryRow(t.Context(), `select (extract(epoch from declared_at) * 1e6)::bigint from leat.channels where name = 's'`).Scan(&basis[0]))
	old.store(201, fmt.Sprintf(`{"Version":1,"State":"x","Basis":%q}`, basis))
	require.EqualValues(t, 1, s.erase(`{"messageIds":[%d]}`, ids[1]).Snapshots)

	s.trimTo("s", 1)
	trimmed := copied.snapshot("x")
	s.erase(`{"messageIds":[%d]}`, ids[2])
	copied.store(409, trimmed)
	s.must(204, "DELETE", "/v1/channels/snapshots?force=true", "")
	s.must(204, "DELETE", "/v1/channels/late?force=true", "")
	require.EqualValues(t, 2, s.erase(`{"messageIds":[%d,%d]}`, ids[0], ids[3]).Snapshots)
	require.Empty(t, s.states())
}

func TestPartlyErasedKey(t *testing.T) {
	t.Parallel()
	s := setupEntities(t)
	ann := entity{s, "s", "ann"}
	partly := func() []bool {
		page := ann.load("snapshot=0")
		return []bool{page.PartlyErased, ann.after(page).PartlyErased, ann.load("").PartlyErased}
	}
	yes, no := []bool{true, true, true}, []bool{false, false, false}
	ann.add("ann")
	ann.add("eve")
	require.Equal(t, no, partly())
	s.erase(`{"headers":{"person":"eve"}}`)
	require.Equal(t, yes, partly())
	s.erase(`{"headers":{"person":"ann"}}`)
	require.Equal(t, no, partly(), "erased whole")
	first := ann.add("ann")
	ann.add("ann")
	require.Equal(t, no, partly(), "begun anew")
	s.erase(`{"messageIds":[%d]}`, first)
	require.Equal(t, yes, partly())
}

// after loads the key from a snapshot that was made from an earlier page.
func (e entity) after(page api.KeyPage) api.KeyPage {
	return e.load(fmt.Sprintf("snapshot=%d&basis=%s", page.Version, page.Basis))
}

func (s site) trimTo(stream string, messages int) {
	s.must(200, "PATCH", "/v1/channels/"+stream, fmt.Sprintf(`{"policy":{"retention":{"messages":%d}}}`, messages))
	s.sql("select leat_core.trim_streams(100)")
}

func TestSnapshotOfTrimmedEventsOutlivesTheErasureOfLaterOnes(t *testing.T) {
	t.Parallel()
	s := setupEntities(t)
	ann := entity{s, "s", "ann"}
	for range 3 {
		ann.add("ann")
	}
	contained := ann.add("ann")
	snapshot := ann.load("snapshot=0")
	s.trimTo("s", 2)
	for range 2 { // the second time, the snapshot itself lacks an erased event
		later := ann.add("ann")
		ann.add("ann")
		s.erase(`{"messageIds":[%d]}`, later)
		page := ann.after(snapshot)
		require.True(t, page.SnapshotValid && page.PartlyErased)
		require.Equal(t, []api.KeyGap{{From: snapshot.Version + 1, To: snapshot.Version + 1, Cause: domain.GapErasure}}, page.Gaps)
		require.Len(t, page.Messages, 1)
		snapshot = page
	}
	s.erase(`{"messageIds":[%d]}`, ann.add("ann"))
	require.True(t, ann.after(snapshot).SnapshotValid, "the key's last event")
	s.erase(`{"messageIds":[%d]}`, contained)
	require.False(t, ann.after(snapshot).SnapshotValid)
}

func TestKeyStaysPartlyErasedBehindRetention(t *testing.T) {
	t.Parallel()
	s := setupEntities(t)
	ann := entity{s, "s", "ann"}
	for _, person := range []string{"ann", "eve", "ann"} {
		ann.add(person)
	}
	s.erase(`{"headers":{"person":"eve"}}`)
	page := ann.load("snapshot=0")
	var last domain.MessageID
	for range 3 { // each snapshot is made from the one before it
		last = ann.add("ann")
		s.trimTo("s", 1)
		page = ann.after(page)
		require.True(t, page.SnapshotValid && page.PartlyErased)
	}
	s.must(201, "POST", "/v1/channels/s/messages",
		fmt.Sprintf(`{"messages":[{"routingKey":"ann","payload":1,"expectedVersion":%d,"expectedBasis":%q}]}`, page.Version, page.Basis))
	ann.store(201, fmt.Sprintf(`{"version":%d,"state":1,"basis":%q}`, page.Version, page.Basis))
	s.erase(`{"messageIds":[%d]}`, last)
	require.False(t, ann.after(page).SnapshotValid, "the old erasure hides no new one")
}

func TestTrimmedStreamDoesNotBecomeVersioned(t *testing.T) {
	t.Parallel()
	s := setup(t)
	s.declare("s", `{"kind":"stream","policy":{"retention":{"messages":1}}}`)
	s.declare("versioned", `{"kind":"stream","policy":{"versioned":true,"retention":{"messages":1}}}`)
	s.publish("s", keyed("a a"))
	s.publish("versioned", keyed("a a"))
	s.sql("select leat_core.trim_streams(100)")
	const patch = `{"policy":{"versioned":true,"retention":{"messages":0}}}`
	events := s.events()
	require.Contains(t, string(s.must(422, "PATCH", "/v1/channels/s", patch).body), "before offset 1")
	const file = "channels: {s: {kind: stream, policy: {versioned: true}}}"
	require.Regexp(t, `"refused":.*before offset 1`, string(s.must(200, "POST", "/v1/config/plan", file).body))
	require.Contains(t, string(s.must(409, "POST", "/v1/config/apply", file).body), "before offset 1")
	require.Equal(t, events, s.events())
	s.must(200, "PATCH", "/v1/channels/versioned", patch)
}
