package invariants

import "fmt"

// Closed is what Leat reports to an operator who has closed the circuit of a key.
type Closed struct {
	Key                                   string `json:"routing_key"`
	Changed                               bool
	Messages, Expired, Skipped, Remaining int
}

// recovery counts what the log says of such a close.
type recovery struct {
	messages, expired, skipped int
	passable                   int // these may or may not have been skipped
}

func (r *recovery) add(m *message) {
	switch {
	case m.expiredAtClose:
		r.expired++
		return
	case m.skipped:
		r.skipped++
	case m.passable:
		r.passable++
	}
	r.messages++
}

// Reported checks the result of a close against rule 13. Call it after each close, and call Read first.
func (c *Checker) Reported(queue string, got Closed, exceptSkipped bool) {
	for _, k := range c.keys {
		if k.queue.Name != queue || k.name != got.Key {
			continue
		}
		want := k.recovery
		k.recovery = recovery{}
		circuit := &message{key: k}
		c.require(got.Messages == want.messages && got.Expired == want.expired, 13, "a close miscounts what it has recovered or let expire", circuit)
		c.require(got.Skipped >= want.skipped && got.Skipped <= want.skipped+want.passable, 13, "a close miscounts what had been skipped", circuit)
		c.require(got.Remaining == len(k.deadLetters()), 13, "a close miscounts what remains", circuit)
		c.require(!exceptSkipped || want.skipped == 0, 4, "a close has recovered what it was to leave skipped", circuit)
	}
}

// Listed checks the kind that Leat shows for a dead letter of a FIFO queue against rule 13. Call Read first.
func (c *Checker) Listed(id int64, kind string) {
	m := c.messages[id]
	want := "failed"
	switch {
	case m.skipped, m.passable && kind == "skipped":
		want = "skipped"
	case m.held():
		want = "held"
	}
	c.require(kind == want, 13, fmt.Sprintf("a %s dead letter is listed as %s", want, kind), m)
}
