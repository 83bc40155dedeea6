package commands_test

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"leat/commands"
	"leat/eventstore/domain"
	"leat/eventstore/spec"
	"leat/projections/testdata/invariants"
)

func overflowing(overflow string, messages, bytes int64) commands.PolicyPatch {
	return commands.PolicyPatch{Limit: commands.LimitPatch{Messages: &messages, Bytes: &bytes, Overflow: &overflow}}
}

func recoverAll(queue, to string) commands.RecoverRequest {
	return commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: queue, All: true}, To: to}
}

// Each way to send five messages to a queue that evicts, and has room for two, leaves the last three where they are.
func TestSendingBackFillsOnlyTheRoom(t *testing.T) {
	t.Parallel()
	five := []string{"1", "2", "3", "4", "5"}
	returning := func(b broker, req commands.ReturnRequest, source string) (done, left int64) {
		result := b.giveBack(req)
		return result.Returned["q"], result.Skipped[commands.ReturnObstacle{Reason: "queue_full", Source: source}]
	}
	recovering := func(b broker, req commands.RecoverRequest) (done, left int64) {
		result := b.recover(req)
		require.Equal(t, result.QueueFull, result.Remaining)
		for _, f := range result.Failed {
			require.Equal(t, domain.QueueFull, f.Code)
		}
		return result.Done, result.QueueFull + int64(len(result.Failed))
	}
	ways := map[string]func(b broker) (send func() (done, left int64)){
		"return": func(b broker) func() (int64, int64) {
			b.setPolicy("q", moving())
			b.makeDead("q", "k", five...)
			return func() (int64, int64) { return returning(b, commands.ReturnRequest{}, "q") }
		},
		"move": func(b broker) func() (int64, int64) {
			b.publishTexts("failed", "k", five...)
			return func() (int64, int64) { return returning(b, commands.ReturnRequest{To: "q"}, "") }
		},
		"recover": func(b broker) func() (int64, int64) {
			b.makeDead("q", "k", five...)
			return func() (int64, int64) { return recovering(b, recoverAll("q", "")) }
		},
		"recover by ID": func(b broker) func() (int64, int64) {
			ids := b.makeDead("q", "k", five...)
			return func() (int64, int64) { return recovering(b, byID(ids...)) }
		},
		"redrive along a link": func(b broker) func() (int64, int64) {
			b.declare("entry", spec.Standard, commands.PolicyPatch{})
			b.link("entry", "q", spec.Match{})
			b.makeDead("failed", "k", five...)
			return func() (int64, int64) {
				defer func() {
					assert.Equal(t, []string{"ready:2", "dead:3"}, []string{b.states("entry"), b.states("failed")})
				}()
				return recovering(b, recoverAll("failed", "entry"))
			}
		},
		"SQL": func(b broker) func() (int64, int64) {
			ids := b.makeDead("q", "k", five...)
			return func() (done, left int64) {
				require.NoError(t, b.pool.QueryRow(ctx, `select recovered from leat.recover_all('q')`).Scan(&done))
				require.NoError(t, b.pool.QueryRow(ctx, `select count(*) from leat.recover('q', $1) where result = 'queue_full'`, ids).Scan(&left))
				return done, left
			}
		},
		"correct": func(b broker) func() (int64, int64) {
			ids := b.makeDead("failed", "k", five...)
			return func() (done, left int64) {
				for _, id := range ids {
					if _, err := b.Correct(ctx, commands.CorrectRequest{Queue: "failed", ID: id, ContentType: "text/plain", To: "q"}); err == nil {
						done++
					} else if refusal(t, err).Code == domain.QueueFull {
						left++
					}
				}
				return done, left
			}
		},
	}
	for name, prepare := range ways {
		for _, policy := range []commands.PolicyPatch{overflowing("dropOldest", 3, 0), overflowing("deadLetterOldest", 0, 3)} {
			t.Run(name+"/"+*policy.Limit.Overflow, func(t *testing.T) {
				b := withErrorQueue(t, 2)
				b.declare("q", spec.Standard, commands.PolicyPatch{})
				send := prepare(b)
				b.setPolicy("q", policy)
				b.publishTexts("q", "k", "0")
				done, left := send()
				require.Equal(t, []int64{2, 3}, []int64{done, left})
				b.verify()
				require.ElementsMatch(t, []string{"0", "1", "2"}, payloads(b.poll(commands.PollRequest{Queue: "q"})))
			})
		}
	}
}

// A small message does not overtake one that waits for room, but it does not wait for one that can never fit.
func TestRoomForBytes(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0)
	b.declare("q", spec.Standard, overflowing("dropOldest", 0, 10))
	b.publishTexts("failed", "k", strings.Repeat("x", 11), "first", "second", "3")
	for _, want := range [][]string{{"first"}, {"second", "3"}, nil} {
		b.giveBack(commands.ReturnRequest{To: "q"})
		require.ElementsMatch(t, want, payloads(b.poll(commands.PollRequest{Queue: "q"})))
	}
	require.Equal(t, "ready:1", b.states("failed"))
}

// Commands that run at once do not take the same room, nor that of a publish which has not committed yet.
func TestRoomIsTakenOnce(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0)
	b.declare("q", spec.Standard, overflowing("dropOldest", 5, 0))
	b.makeDead("q", "k", numbered(5)...)
	b.publishTexts("failed", "k", numbered(5)...)
	open, err := b.pool.Begin(ctx)
	require.NoError(t, err)
	defer func() { _ = open.Rollback(ctx) }()
	_, err = open.Exec(ctx, `select leat.publish('q', n::text) from generate_series(1, 3) n`)
	require.NoError(t, err)
	require.Equal(t, []string{"0 5"}, texts(t, b.pool, `select recovered || ' ' || busy from leat.recover_all('q')`))

	var operators sync.WaitGroup
	operators.Go(func() {
		_, err := b.Recover(ctx, recoverAll("q", ""))
		assert.NoError(t, err)
	})
	operators.Go(func() {
		_, err := b.Return(ctx, commands.ReturnRequest{Queue: "failed", To: "q", All: true})
		assert.NoError(t, err)
	})
	require.NoError(t, open.Commit(ctx))
	operators.Wait()
	require.Contains(t, b.states("q"), "ready:5")
	b.verify()
}

// forwardAlong declares queues that each move their dead letters to the next, under a key of their own. A message with the key ann then
// fails in all but the last. Those in keeping keep their dead letters.
func (b broker) forwardAlong(queues string, keeping ...string) {
	b.t.Helper()
	names := strings.Fields(queues)
	for _, name := range names {
		b.declare(name, spec.Standard, commands.PolicyPatch{})
	}
	for i, name := range names[:len(names)-1] {
		keep := slices.Contains(keeping, name)
		b.setPolicy(name, commands.PolicyPatch{DeadLetterTo: &names[i+1], DeadLetterKeep: &keep, DeadLetterKey: new(name + ".dlq")})
	}
	b.publishTexts(names[0], "ann", "order")
	for _, name := range names[:len(names)-1] {
		b.rejectIn(name, b.receive(name, 1)...)
	}
}

func (b broker) returnAll(queue, to string) commands.ReturnResult {
	b.t.Helper()
	result, err := b.Return(ctx, commands.ReturnRequest{Queue: queue, To: to, All: true})
	require.NoError(b.t, err)
	return result
}

func TestEachReturnUndoesOneForward(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0)
	b.forwardAlong("work errors parked archive")
	require.Equal(t, map[string]int64{"parked": 1}, b.returnAll("archive", "").Returned)
	require.Equal(t, map[string]int64{"errors": 1}, b.returnAll("parked", "").Returned)
	again := b.receive("errors", 1)
	require.Equal(t, "work.dlq", again[0].RoutingKey)
	b.rejectIn("errors", again...)
	require.Equal(t, map[string]int64{"errors": 1}, b.returnAll("parked", "").Returned)
	require.Equal(t, map[string]int64{"work": 1}, b.returnAll("errors", "").Returned)
	require.Equal(t, obstacles{{Reason: "not_dead_letter"}: 1}, b.returnAll("work", "").Skipped)
	require.Equal(t, "ann", b.receive("work", 1)[0].RoutingKey)
	b.verify()
	checker := invariants.New(0)
	require.NoError(t, checker.Read(ctx, b.pool))
	require.Empty(t, checker.Violations)
}

// An error queue that is its own dead-letter target is not where its messages have failed.
func TestReturnPassesOverForwardsToItself(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.forwardAlong("work failed")
	b.setPolicy("failed", moving())
	b.publishTexts("failed", "bob", "never elsewhere")
	for range 3 {
		b.rejectIn("failed", b.receive("failed", 2)...)
	}
	result := b.returnAll("failed", "")
	require.Equal(t, map[string]int64{"work": 1}, result.Returned)
	require.Equal(t, obstacles{{Reason: "not_dead_letter"}: 1}, result.Skipped)
	require.Equal(t, "ann", b.receive("work", 1)[0].RoutingKey)
	b.verify()
	checker := invariants.New(0)
	require.NoError(t, checker.Read(ctx, b.pool))
	require.Empty(t, checker.Violations)
}

func TestSendingBackUndoesSeveralForwards(t *testing.T) {
	t.Parallel()
	for name, send := range map[string]func(b broker, to string){
		"move": func(b broker, to string) { b.returnAll("archive", to) },
		"redrive": func(b broker, to string) {
			b.rejectIn("archive", b.receive("archive", 1)...)
			b.recover(recoverAll("archive", to))
		},
		"correct": func(b broker, to string) {
			b.rejectIn("archive", b.receive("archive", 1)...)
			_, err := b.Correct(ctx, commands.CorrectRequest{Queue: "archive", ID: b.queuedIDs("archive")[0], Payload: []byte("new"), To: to})
			require.NoError(t, err)
		},
	} {
		for to, key := range map[string]string{"work": "ann", "errors": "work.dlq", "failed": "ann"} {
			t.Run(name+" to "+to, func(t *testing.T) {
				b := withErrorQueue(t, 0)
				b.forwardAlong("work errors parked archive")
				send(b, to)
				require.Equal(t, key, b.receive(to, 1)[0].RoutingKey)
			})
		}
	}
}

func TestMoveSelectsByAnEarlierFailure(t *testing.T) {
	t.Parallel()
	b := setup(t)
	b.forwardAlong("work errors failed")
	b.declare("other", spec.Standard, commands.PolicyPatch{})
	require.Empty(t, b.giveBack(commands.ReturnRequest{To: "work", Filter: &commands.ReturnFilter{From: "other"}}).Returned)
	filter := &commands.ReturnFilter{From: "work", Reason: "rejected", RoutingKey: new("ann")}
	require.Equal(t, map[string]int64{"work": 1}, b.giveBack(commands.ReturnRequest{To: "work", Filter: filter}).Returned)
}

// No sequence of commands brings a message back to a queue that has kept its dead letter.
func TestKeptAfterSeveralForwards(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0)
	b.forwardAlong("work errors parked", "work")
	b.declare("entry", spec.Standard, commands.PolicyPatch{})
	b.link("entry", "work", spec.Match{})
	kept := obstacles{{Reason: "kept", Source: "work"}: 1}
	require.Equal(t, kept, b.returnAll("parked", "work").Skipped)
	require.Equal(t, kept, b.returnAll("parked", "failed").Skipped)
	require.Equal(t, map[string]int64{"errors": 1}, b.returnAll("parked", "").Returned)
	require.Equal(t, kept, b.returnAll("errors", "").Skipped)
	require.Equal(t, kept, b.returnAll("errors", "work").Skipped)

	b.rejectIn("errors", b.receive("errors", 1)...)
	b.rejectIn("parked", b.receive("parked", 1)...)
	require.EqualValues(t, 1, b.recover(recoverAll("parked", "work")).Kept)
	byID := commands.RecoverRequest{DeadLetters: commands.DeadLetters{Queue: "parked", IDs: b.queuedIDs("parked")}, To: "entry"}
	require.Equal(t, domain.DeadLetterKept, b.recover(byID).Failed[0].Code)
	require.EqualValues(t, 1, b.recover(recoverAll("parked", "failed")).Done, "another consumer may deal with it")
	require.Equal(t, kept, b.returnAll("failed", "work").Skipped)
	require.Equal(t, []string{"dead:1", ""}, []string{b.states("work"), b.states("entry")})
}

// The forward out of a delay queue is a part of a message's route, which a move does not undo.
func TestMoveLeavesADelayAlone(t *testing.T) {
	t.Parallel()
	b := withErrorQueue(t, 0, "work", "other")
	b.declare("later", spec.Standard, commands.PolicyPatch{
		DeadLetterTo: new("work"), DeadLetterKey: new("due"), DeadLetterExpired: new(true), MessageTTL: new(time.Millisecond),
	})
	b.publishTexts("later", "in-a-moment", "job")
	b.rejectIn("work", b.receive("work", 1)...)
	require.Equal(t, map[string]int64{"other": 1}, b.returnAll("failed", "other").Returned)
	require.Equal(t, "due", b.receive("other", 1)[0].RoutingKey)
}
