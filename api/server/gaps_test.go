package server

import (
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/archive"
	"leat/eventstore/domain"
	"leat/projections"
	"leat/queries"
)

// gapStory is an archive with a file for each of five days, of which some are lost. Each day, the entity ann and the
// entity of that day get a message, and so does the key ann in the queue jobs.
type gapStory struct {
	*tiers
	lost    []int
	missing [][2]domain.Position
}

const gapStoryDays = 5

func restoreGapStory(t *testing.T, lost ...int) *gapStory {
	t.Helper()
	s := newTiers(t)
	id := s.text(`select leat_core.open_log()`)
	s.exec(`select leat_core.declare_channel('accounts', 'stream', 'stream', '{"versioned": true}', 'test')`)
	s.exec(`select leat_core.declare_channel('jobs', 'queue', 'standard', '{}', 'test')`)
	var files []string
	for day := 1; day <= gapStoryDays; day++ {
		s.exec(fmt.Sprintf(`select leat.publish('accounts', '%d', 'ann'), leat.publish('accounts', '%[1]d', 'day-%[1]d'), leat.publish('jobs', '%[1]d', 'ann')`, day))
		files = append(files, s.add("Ada"))
	}
	for _, day := range lost {
		require.NoError(t, os.Remove(files[day-1]))
	}
	restored, result := s.restored(archive.RestoreConfig{SkipDamaged: true})
	require.Equal(t, id, restored.text(`select leat.log_id()`))
	return &gapStory{restored, lost, result.Missing}
}

// entity returns the payloads and the gaps of a key, and then ? if it may have had more messages.
func (s *tiers) entity(key string) string {
	page, err := s.queries.Key(s.Context(), "accounts", key, queries.KeyFilter{})
	require.NoError(s, err)
	var parts []string
	for _, m := range page.Messages {
		parts = append(parts, string(m.Payload))
	}
	for _, gap := range page.Gaps {
		parts = append(parts, fmt.Sprintf("%d-%d:%s:%t", gap.From, gap.To, gap.Cause, gap.Lost))
	}
	if page.BeforeGap {
		parts = append(parts, "?")
	}
	return strings.Join(parts, " ")
}

func (s *tiers) views() *projections.Views {
	return projections.New(s.pool, slog.New(slog.DiscardHandler))
}

func (s *tiers) requireViewsMatch(when string) {
	differences, err := s.views().Verify(s.Context(), false, 5)
	require.NoError(s, err)
	for _, d := range differences {
		require.Failf(s, "the views differ from the log "+when, "log %s, view %s", d.Log, d.View)
	}
}

// requireEntities checks that ann loads as given, and that the entities of the days that are left load whole.
func (s *gapStory) requireEntities(when, ann string) {
	require.Equal(s, ann, s.entity("ann"), when)
	for day := 1; day <= gapStoryDays; day++ {
		if !slices.Contains(s.lost, day) {
			want := fmt.Sprint(day)
			if last := slices.Max(s.lost); day < last && last < gapStoryDays { // only a later message shows that the stream has lost any
				want += " ?"
			}
			require.Equal(s, want, s.entity(fmt.Sprint("day-", day)), when)
		}
	}
	s.requireViewsMatch(when)
}

// live does what users do after a restore.
func (s *gapStory) live(ann string) {
	ctx := s.Context()
	s.requireEntities("after the restore", ann)
	require.NoError(s, s.views().Snapshot(ctx, 0))
	require.Equal(s, "true", s.text(`select ((leat_core.snapshot_before(null)).position > coalesce(max(high), 0))::text from leat.log_gaps`))
	_, err := s.views().Rebuild(ctx, time.Hour)
	require.NoError(s, err)
	s.start(s.pool, s.dir)
	s.requireEntities("after a rebuild", ann)

	jobs := gapStoryDays - len(s.lost)
	found, err := s.queries.Find(ctx, queries.FindFilter{RoutingKey: new("ann")}, nil)
	require.NoError(s, err)
	require.Len(s, found.Messages, 2*jobs)
	require.True(s, found.Complete)
	require.ElementsMatch(s, s.missing, found.Missing)
	oldest := found.Messages[len(found.Messages)-1].ID
	lineage, err := s.queries.Lineage(ctx, oldest, queries.LineageFilter{})
	require.NoError(s, err)
	require.Equal(s, slices.ContainsFunc(s.missing, func(gap [2]domain.Position) bool { return gap[0] > domain.Position(oldest) }), len(lineage.Missing) > 0)

	now, err := s.queries.MomentAt(ctx, domain.Position(s.id(`select leat.publish('jobs', '"new"')`)))
	require.NoError(s, err)
	past, err := s.queries.ChannelAsOf(ctx, "jobs", now)
	require.NoError(s, err)
	require.EqualValues(s, jobs+1, past.Ready)
	_, err = s.queries.FollowLog(ctx, 1)
	require.NoError(s, err, "a mirror of the log passes over the gaps")
	for _, check := range Examine(ctx, s.pool).Checks {
		if check.Name == "partitions" {
			require.True(s, check.OK, check.Detail)
			require.Equal(s, len(s.missing), strings.Count(check.Detail, "are missing"))
		}
	}

	s.exec(`select leat.ack('jobs', array(select receipt from leat.poll('jobs', 100)))`)
	s.endPartition()
	require.NoError(s, s.archive())
	reader, err := archive.NewReader(ctx, s.dir)
	require.NoError(s, err)
	archived, err := queries.OfArchive(reader).Find(ctx, queries.FindFilter{RoutingKey: new("ann")}, nil)
	require.NoError(s, err)
	require.Len(s, archived.Messages, 2*jobs)
	require.Equal(s, found.Missing, archived.Missing)
	traced, err := queries.OfArchive(reader).Lineage(ctx, oldest, queries.LineageFilter{})
	require.NoError(s, err)
	require.ElementsMatch(s, lineage.Missing, traced.Missing)
	require.Positive(s, s.drop())
	require.Equal(s, "0", s.text(`select count(*)::text from leat.log_gaps`), "retention has passed the gaps")
	s.requireEntities("after retention", ann)

	require.NoError(s, s.archive())
	s.tiers, _ = s.restored(archive.RestoreConfig{})
	s.requireEntities("after a restore from a new archive", ann)
}

// A gap costs only what was in it, and the answers that it may have changed say so.
func TestLifeAfterAGap_Long(t *testing.T) {
	t.Parallel()
	s := restoreGapStory(t, 3)
	s.live("1 2 4 5 3-3:retention:true")

	// In SQL, a lost version has no offset, and does not shorten a page, which would look like the last one.
	require.Equal(t, "{2,4} {4,2} t", s.text(`select format('%s %s %s', array(select version from leat.read_key('accounts', 'ann', 2, 2)),
		array(select version from leat.read_key('accounts', 'ann', 4, 2, true)), leat.key_offset('accounts', 'ann', 3) is null)`))

	// The console reads backwards, and gets the same warnings.
	ctx := t.Context()
	page, err := s.queries.Key(ctx, "accounts", "ann", queries.KeyFilter{Backwards: true})
	require.NoError(t, err)
	require.Equal(t, []domain.KeyGap{{From: 3, To: 3, Cause: domain.GapRetention, Lost: true}}, page.Gaps)
	require.False(t, page.BeforeGap)
	page, err = s.queries.Key(ctx, "accounts", "day-1", queries.KeyFilter{Backwards: true})
	require.NoError(t, err)
	require.True(t, page.BeforeGap)

	// A later erasure does not pass for a loss, and the key's erasure removes the record of its loss.
	_, err = s.commands.Erase(ctx, commands.EraseRequest{IDs: []domain.MessageID{s.id(`select message_id from leat.read_key('accounts', 'ann', 2, 1)`)}})
	require.NoError(t, err)
	s.start(s.pool, s.dir)
	s.requireEntities("after an erasure", "1 4 5 2-2:erasure:false 3-3:retention:true")
	_, err = s.commands.Erase(ctx, commands.EraseRequest{RoutingKey: new("ann")})
	require.NoError(t, err)
	require.Equal(t, "0", s.text(`select ((select count(*) from leat.events where routing_key = 'ann') + count(*))::text from leat.stream_keys where routing_key = 'ann'`))
	s.requireEntities("after the key's erasure", "1-6:erasure:false")

	// The stream's own retention applies to the messages before the gap too.
	s.exec(`select leat_core.alter_channel('accounts', '{"retention_messages": 1}', 'test'); select leat_core.trim_streams(100)`)
	require.Equal(t, "1-1:retention:false", s.entity("day-1"))
	s.requireViewsMatch("after a trim")
}

// Releases up to 1.5.0 have trimmed the streams at a gap, and recorded no lost versions.
func TestGapOfAnEarlierRelease_System(t *testing.T) {
	t.Parallel()
	s := restoreGapStory(t, 3)
	for _, forget := range []string{
		`delete from leat.events where kind = 'stream.indexed'`,
		// Only the end of the gap was examined, because a later restore has made it longer.
		`delete from leat.events where data ? 'lostVersions';
		 update leat.events set data = jsonb_set(data, '{goneFrom}', data -> 'goneTo') where kind = 'stream.indexed'`,
	} {
		s.exec(`set local session_replication_role = replica; delete from leat.stream_keys where message_id = 0; ` + forget)
		require.Equal(t, "1 2 4 5 3-3:erasure:false", s.entity("ann"))
		s.start(s.pool, s.dir)
		s.requireEntities("after a broker's start", "1 2 4 5 3-3:retention:true")
	}

	// An erasure after that does not pass for a loss, even next to the gap.
	_, err := s.commands.Erase(t.Context(), commands.EraseRequest{IDs: []domain.MessageID{s.id(`select message_id from leat.read_key('accounts', 'ann', 4, 1)`)}})
	require.NoError(t, err)
	s.start(s.pool, s.dir)
	s.requireEntities("after an erasure", "1 2 5 3-3:retention:true 4-4:erasure:false")
}

// While a partition is detached by hand, no erased version passes for a lost one, and streams keep their copies of its messages.
func TestDetachedPartition_System(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel(n, 'stream', 'stream', '{"versioned": true}', 'test') from unnest('{accounts,copies}'::text[]) n`)
	s.exec(`select leat.publish('accounts', '1', 'ann')`)
	erased := s.id(`select leat.publish('accounts', '2', 'ann')`)
	s.endPartition()
	detached := s.id(`select leat.publish('accounts', '1', 'bob')`)
	s.endPartition()
	s.exec(`select leat.publish('accounts', '3', 'ann')`)
	_, err := s.commands.Republish(t.Context(), commands.RepublishRequest{Source: "accounts", Target: "copies"})
	require.NoError(t, err)
	s.mustErase(commands.EraseRequest{IDs: []domain.MessageID{erased}})
	s.exec(s.text(fmt.Sprintf(`select 'alter table leat.events detach partition leat.' || name from leat.partitions where low <= %d and high > %[1]d`, detached)))

	s.start(s.pool, s.dir)
	require.NoError(t, s.store.TrimGaps(t.Context()))
	require.Equal(t, "1 3 2-2:erasure:false", s.entity("ann"))
	require.Equal(t, "0", s.text(`select first_offset::text from leat.streams s join leat.channels c on c.id = s.channel_id where c.name = 'copies'`))
}

func TestGapsAnywhere_System(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		lost []int
		ann  string
	}{
		"start": {[]int{1}, "2 3 4 5 1-1:retention:true"},
		"end":   {[]int{5}, "1 2 3 4"},
		"two":   {[]int{2, 4}, "1 3 5 2-2:retention:true 4-4:retention:true"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			restoreGapStory(t, c.lost...).live(c.ann)
		})
	}
}

// Losses that only later events reveal: the last messages of a stream, which a point has committed, the payload of a
// copy, and the policy versioned.
func TestGapBeforeCommitsAndVersions_System(t *testing.T) {
	t.Parallel()
	s := newTiers(t)
	s.exec(`select leat_core.declare_channel(n, 'stream', 'stream', '{}', 'test') from unnest('{accounts,news,copies}'::text[]) n`)
	s.exec(`select leat.create_point('news', 'p'), leat.publish('news', '0')`)
	s.add("Ada")
	const versioned = `select leat_core.alter_channel('accounts', '{"versioned": true}', 'test')`
	s.exec(versioned)
	s.exec(`select leat.publish('accounts', '1', 'ann'), leat.publish('news', '1')`)
	lost := s.add("Bob")
	s.exec(`select leat.publish('accounts', '2', 'ann'), leat.commit_point('news', 'p', 0, 1)`)
	_, err := s.commands.Republish(t.Context(), commands.RepublishRequest{Source: "news", Target: "copies"})
	require.NoError(t, err)
	s.exec(`select leat.publish('copies', '"after"')`)
	s.add("Cem")
	require.NoError(t, os.Remove(lost))

	s, _ = s.restored(archive.RestoreConfig{SkipDamaged: true})
	s.exec(`select leat.publish('accounts', '3', 'ann'), leat.publish('news', '2')`)
	require.Equal(t, "2", s.text(`select string_agg(convert_from(payload, 'utf8'), ' ') from leat.read_point('news', 'p')`))
	page, err := s.queries.StreamMessages(t.Context(), "copies", queries.StreamFilter{Start: domain.Start{Kind: domain.StartEarliest}})
	require.NoError(t, err)
	require.Len(t, page.Messages, 1)
	require.Equal(t, `"after"`, string(page.Messages[0].Payload))
	s.exec(versioned)
	require.Equal(t, "2 3 1-1:retention:true", s.entity("ann"))
	s.requireViewsMatch("after versioning")
}

// needsLostEvents matches the steps of the tour whose result would depend on lost events, so that they have to fail with
// events_gone. A reconciliation of the time before a gap would call the effects in it missing.
var needsLostEvents = regexp.MustCompile(`^/v1/reconcile .*oldest moment`)

// namesTheGaps matches the steps whose response has to list the gaps if it is about the oldest moment, and must not otherwise.
var namesTheGaps = regexp.MustCompile(`^/v1/messages/\$then\w+/(history|lineage|flow)`)

// acrossGaps returns a request that reads or searches the log with the parameter acrossGaps. Others stay as they are.
func acrossGaps(request string) string {
	return strings.NewReplacer("/v1/events?", "/v1/events?acrossGaps=true&", "/v1/find {", `/v1/find {"acrossGaps": true, `).Replace(request)
}

// The tour of all operations runs on a log that was restored without two of its files. Its oldest moment lies before
// the gaps, and the other one after the restore.
func TestTourOfALogWithGaps_System(t *testing.T) {
	t.Parallel()
	original := newTiers(t)
	past := &tour{T: t, plain: original.pool, portions: map[string]int{}}
	past.setUp(`create sequence public.tour_clock`)
	past.add(catalog)
	past.add(backlog)
	past.add(history)
	original.add("Ada")
	var lost []string
	for _, name := range []string{"Bob", "Cem"} {
		original.exec(`select leat.publish(c, '{}', 'a') from unnest('{waiting,accounts,mails}'::text[]) c`)
		lost = append(lost, original.add(name))
		original.exec(`select leat.publish(c, '{}', 'a') from unnest('{waiting,accounts,mails}'::text[]) c`)
		original.add(name)
	}
	for _, file := range lost {
		require.NoError(t, os.Remove(file))
	}

	r := startTourAfter(t, nil, func(r *tour) {
		require.Len(t, original.restoreInto(r.plain, archive.RestoreConfig{SkipDamaged: true}).Missing, 2)
	})
	r.portions, r.moments = past.portions, past.moments
	r.grow(history, 2)
	r.round++
	r.responses = []string{fmt.Sprintf(`{"round": %d, "adminToken": %q, "silent": %q}`, r.round, r.token, r.target)}
	r.meter.pauseLoops()
	for _, line := range tourLines(t) {
		for name, moment := range r.momentsOf(line, "") {
			r.responses = append(r.responses, moment)
			r.stepWithGaps(line, name)
		}
	}
}

// stepWithGaps takes a step of the tour in a log with gaps. A step that reads the log may fail at a gap, if it succeeds
// when it asks to go across.
func (t *tour) stepWithGaps(line tourLine, moment string) {
	request, expected, refused := t.expand(line.rest), t.expand(line.expected), false
	mustFail := needsLostEvents.MatchString(line.rest + moment)
	t.mayFail = func(response string) bool {
		refused = (mustFail || acrossGaps(request) != request) && strings.Contains(response, `"code":"events_gone"`)
		return refused
	}
	response := t.do(line.verb, request, line.status)
	switch t.mayFail = nil; {
	case mustFail:
		assert.True(t, refused, "%s%s succeeds: %.500s", line.line, moment, response)
		return
	case refused:
		response = t.do(line.verb, acrossGaps(request), line.status)
	case namesTheGaps.MatchString(line.rest):
		assert.Equal(t, strings.Contains(moment, "oldest"), strings.Contains(response, `"missing":[[`), "the gaps in %s%s", line.line, moment)
	}
	if !strings.Contains(response, expected) {
		t.Errorf("%s%s: the response lacks %s: %.500s", line.line, moment, expected, response)
	}
}
