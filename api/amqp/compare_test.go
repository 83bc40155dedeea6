package amqp_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	rabbit "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// A call is what a client asks the broker for.
type call struct {
	Do        string       `json:"do"`
	Channel   int          `json:"channel"` // 0 and 1 are on one connection, 2 and 3 on another
	Queue     string       `json:"queue,omitempty"`
	Exchange  string       `json:"exchange,omitempty"`
	Source    string       `json:"source,omitempty"` // of a binding between exchanges
	Type      string       `json:"type,omitempty"`
	Key       string       `json:"key,omitempty"`
	With      string       `json:"with,omitempty"` // flags, as in "durable,exclusive"
	Arguments rabbit.Table `json:"arguments,omitempty"`
	Tag       int          `json:"tag,omitempty"` // place of the delivery among those that are not settled, from 1; 0: all
	Count     int          `json:"count,omitempty"`
	Body      string       `json:"body,omitempty"`
	Headers   rabbit.Table `json:"headers,omitempty"`
	Priority  uint8        `json:"priority,omitempty"`
	Expires   string       `json:"expires,omitempty"` // milliseconds
	Mode      uint8        `json:"mode,omitempty"`    // delivery mode
	Text      string       `json:"text,omitempty"`    // content type and correlation id
}

// same compares answers. The reasons of errors may have other words.
func (a answer) same(b answer) bool {
	code := func(reply string) string { code, _, _ := strings.Cut(reply, ": "); return code }
	return code(a[0]) == code(b[0]) && slices.Equal(a[1:], b[1:])
}

func (c call) is(flag string) bool { return slices.Contains(strings.Split(c.With, ","), flag) }

// An answer is all that clients see after a call: the reply, the messages, and how many messages and consumers each
// queue has.
type answer []string

type answered struct {
	call
	answer
}

// learn makes a call to RabbitMQ, and waits until nothing changes any more.
func (c *player) learn(call call) answered {
	reply := c.do(call)
	seen := c.sees(reply, true)
	for before := answer(nil); before == nil || !before.same(seen); {
		<-time.After(5 * time.Millisecond)
		before, seen = seen, c.sees(reply, true)
	}
	c.forget()
	return answered{call, seen}
}

// repeat makes a call to Leat, and waits for the known answer. It returns another answer than that one, or nil. Unless it is
// thorough, it looks at the queues only when one of them has to change, because that takes most of the time.
func (c *player) repeat(known answered, thorough bool) answer {
	reply := c.do(known.call)
	look := thorough || slices.ContainsFunc(known.answer, func(line string) bool { return strings.HasPrefix(line, "queue ") })
	for deadline := time.Now().Add(5 * time.Second); ; <-time.After(2 * time.Millisecond) {
		got := c.sees(reply, look)
		if known.same(got) {
			c.forget()
			return nil
		}
		if !known.answer[:1].same(got[:1]) || time.Now().After(deadline) {
			return got
		}
	}
}

// compare makes calls to RabbitMQ and to Leat until there is none, or until Leat gives another answer.
func compare(t testing.TB, leat string, next func(*player) *call) (known []answered, other answer) {
	t.Helper()
	theirs, ours := connect(t, *rabbitmq), connect(t, leat)
	defer theirs.close()
	defer ours.close()
	for call := next(theirs); call != nil && other == nil; call = next(theirs) {
		known = append(known, theirs.learn(*call))
		other = ours.repeat(known[len(known)-1], true)
	}
	return known, other
}

// each returns the calls one after another.
func each(known []answered) func(*player) *call {
	next := -1
	return func(*player) *call {
		if next++; next >= len(known) {
			return nil
		}
		return &known[next].call
	}
}

// A recording has a call on a line, and below it the answer of RabbitMQ with a tab before each line.
func read(t *testing.T, file string) (known []answered) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		if seen, ok := strings.CutPrefix(line, "\t"); ok {
			last := &known[len(known)-1]
			last.answer = append(last.answer, seen)
			continue
		}
		var c call
		require.NoError(t, json.Unmarshal([]byte(line), &c), line)
		known = append(known, answered{call: c})
	}
	return known
}

func text(known []answered) string {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	for _, k := range known {
		_ = encoder.Encode(k.call) // a call always has JSON
		for _, line := range k.answer {
			fmt.Fprintf(&b, "\t%s\n", line)
		}
	}
	return b.String()
}

// Leat answers as RabbitMQ did when the calls were recorded.
func TestLikeRabbitMQ(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/rabbitmq/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			leat, known := "amqp://guest:guest@"+start(t).address, read(t, file)
			if *rabbitmq != "" && *update {
				known, _ = compare(t, leat, each(known))
				require.NoError(t, os.WriteFile(file, []byte(text(known)), 0o644))
			}
			ours := connect(t, leat)
			defer ours.close()
			for i := range known {
				if other := ours.repeat(known[i], i == len(known)-1); other != nil {
					t.Fatalf("after these calls\n%sLeat answers call %d\n%s", text(known[max(0, i-15):i+1]), i+1, text([]answered{{known[i].call, other}}))
				}
			}
		})
	}
}

// is the code of an error of the broker.
func code(err error) string {
	if e, ok := errors.AsType[*rabbit.Error](err); ok {
		return fmt.Sprint(e.Code)
	}
	return err.Error()
}
