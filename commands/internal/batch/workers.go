package batch

import (
	"sync"
	"time"
)

// Workers run functions on goroutines that stay alive for a moment. The stack of a new
// goroutine grows step by step during its first statement. For a lone message that is a
// tenth of the work.
type Workers struct {
	functions chan func()
	stopping  <-chan struct{} // closed when idle goroutines must end
	busy      sync.WaitGroup  // functions that run
}

// NewWorkers returns workers whose idle goroutines end when stopping is closed.
func NewWorkers(stopping <-chan struct{}) *Workers {
	return &Workers{functions: make(chan func()), stopping: stopping}
}

// Wait returns when no function runs.
func (c *Workers) Wait() { c.busy.Wait() }

// workerStays is how long a goroutine waits for its next function.
const workerStays = 100 * time.Millisecond

// Run starts a function and does not wait for it.
func (c *Workers) Run(f func()) {
	c.busy.Add(1)
	select {
	case c.functions <- f:
	default:
		go c.work(f)
	}
}

func (c *Workers) work(f func()) {
	timer := time.NewTimer(workerStays)
	defer timer.Stop()
	for {
		f()
		c.busy.Done()
		timer.Reset(workerStays)
		select {
		case f = <-c.functions:
		case <-timer.C:
			return
		case <-c.stopping:
			return
		}
	}
}
