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

	"leat/api/internal/servertest"
)

// A call is one client request to the broker.
type call struct {
	Do         string            `json:"do"`
	Channel    int               `json:"channel"` // index of the test client's AMQP channel that makes the call
	Queue      string            `json:"queue,omitempty"`
	Exchange   string            `json:"exchange,omitempty"`
	Source     string            `json:"source,omitempty"` // source of an exchange-to-exchange binding
	Policy     string            `json:"policy,omitempty"`
	Type       string            `json:"type,omitempty"` // exchange type, a policy's apply-to, or the default queue type
	Key        string            `json:"key,omitempty"`  // routing key, or the pattern of a policy
	With       string            `json:"with,omitempty"` // flags, as in "durable,exclusive"
	Arguments  rabbit.Table      `json:"arguments,omitempty"`
	Tag        int               `json:"tag,omitempty"`   // 1-based index among the unacked deliveries; 0: all
	Count      int               `json:"count,omitempty"` // prefetch, or the priority of a policy
	Body       string            `json:"body,omitempty"`
	Headers    rabbit.Table      `json:"headers,omitempty"`
	Priority   uint8             `json:"priority,omitempty"`
	Expires    string            `json:"expires,omitempty"`    // message TTL in milliseconds
	Mode       uint8             `json:"mode,omitempty"`       // delivery mode
	Text       string            `json:"text,omitempty"`       // content type and correlation id
	Properties map[string]string `json:"properties,omitempty"` // all other properties
}

func (c call) place() place { return place{vhostOf(c.Channel), c.Queue} }

// same compares responses, ignoring the wording of errors.
func (a resp) same(b resp) bool {
	code := func(reply string) string { code, _, _ := strings.Cut(reply, ": "); return code }
	return code(a[0]) == code(b[0]) && slices.Equal(a[1:], b[1:])
}

func (c call) is(flag string) bool { return slices.Contains(strings.Split(c.With, ","), flag) }

// A resp is all that clients see after a call: the reply, the messages, and how many messages and consumers each
// queue has.
type resp []string

type responded struct {
	call
	resp
}

// repeat replays a call against Leat and polls until the response matches the expected one. It returns nil on a match,
// and otherwise the actual response. The update callback may add to the expected response between polls. Unless
// thorough is set, only the queues that should change are polled, because polling takes most of the time.
func (c *player) repeat(known *responded, thorough bool, update func()) resp {
	reply := c.do(known.call)
	for deadline, pause := time.Now().Add(timeout/2), time.Millisecond; ; pause = min(3*pause, 500*time.Millisecond) {
		got := c.sees(reply, func(at place) bool {
			return thorough || slices.ContainsFunc(known.resp, func(line string) bool { return strings.HasPrefix(line, "queue "+at.String()+":") })
		})
		if known.same(got) {
			c.forget()
			return nil
		}
		if !known.resp[:1].same(got[:1]) || time.Now().After(deadline) {
			return got
		}
		<-time.After(pause)
		update()
	}
}

// A pair has the same virtual hosts in RabbitMQ and in Leat.
type pair struct{ rabbitmq, leat site }

func pairOf(b broker, vhost, second string) pair {
	vhosts := [2]string{vhost, second}
	return pair{site{*rabbitmq, *rabbitmqHTTP, vhosts}, site{"amqp://guest:guest@" + b.address, b.URL(), vhosts}}
}

// compare sends calls to RabbitMQ and Leat until they run out or the responses differ.
func (p pair) compare(t testing.TB, next func(*player) *call) (known []responded, other resp) {
	t.Helper()
	theirs, ours := connect(t, p.rabbitmq), connect(t, p.leat)
	defer theirs.close()
	defer ours.close()
	for call := next(theirs); call != nil; call = next(theirs) {
		reply, thorough := theirs.do(*call), len(known)%10 == 9 || *update
		if *update { // when recording, wait so that delayed results are attributed to this call
			<-time.After(300 * time.Millisecond)
		}
		some := func(at place) bool { return thorough || at.vhost == vhostOf(call.Channel) }
		last := responded{*call, theirs.sees(reply, some)}
		other = ours.repeat(&last, thorough, func() { last.resp = theirs.sees(reply, some) })
		theirs.forget()
		if known = append(known, last); other != nil {
			break
		}
	}
	return known, other
}

// each returns the calls one after another.
func each(known []responded) func(*player) *call {
	next := -1
	return func(*player) *call {
		if next++; next >= len(known) {
			return nil
		}
		return &known[next].call
	}
}

// read parses a recording: one call per line, each followed by RabbitMQ's response in tab-indented lines.
func read(t *testing.T, file string) (known []responded) {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSuffix(line, "\n")
		if seen, ok := strings.CutPrefix(line, "\t"); ok {
			last := &known[len(known)-1]
			last.resp = append(last.resp, seen)
			continue
		}
		var c call
		require.NoError(t, json.Unmarshal([]byte(line), &c), line)
		known = append(known, responded{call: c})
	}
	return known
}

func text(known []responded) string {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	for _, k := range known {
		_ = encoder.Encode(k.call) // encoding a call cannot fail
		for _, line := range k.resp {
			fmt.Fprintf(&b, "\t%s\n", line)
		}
	}
	return b.String()
}

// Leat responds as RabbitMQ did when the calls were recorded. To record again: -rabbitmq=URL -update -parallel=1.
func TestLikeRabbitMQ_Long(t *testing.T) {
	t.Parallel()
	servertest.Periodic(t)
	files, err := filepath.Glob("testdata/rabbitmq/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			both, known := pairOf(start(t), "/", "x"), read(t, file)
			if *rabbitmq != "" && *update {
				known, _ = both.compare(t, each(known))
				require.NoError(t, os.WriteFile(file, []byte(text(known)), 0o644))
			}
			ours := connect(t, both.leat)
			defer ours.close()
			for i := range known {
				if other := ours.repeat(&known[i], i == len(known)-1, func() {}); other != nil {
					t.Fatalf("after these calls\n%sLeat answers call %d\n%s", text(known[max(0, i-15):i+1]), i+1, text([]responded{{known[i].call, other}}))
				}
			}
		})
	}
}

// code returns the reply code of a broker error.
func code(err error) string {
	if e, ok := errors.AsType[*rabbit.Error](err); ok {
		return fmt.Sprint(e.Code)
	}
	return err.Error()
}
