// Package progress lets a caller watch a long operation through its context.
//
// The broker's queries report to the context of their request, and the broker passes the last report on in the request's
// heartbeats. The Go client in turn reports each heartbeat to the context of its call:
//
//	ctx = progress.With(ctx, func(s progress.Step) { log.Println("still working:", s.Name) })
//	result, err := leat.Verify(ctx, false, 0)
package progress

import "context"

// Step is what an operation is doing. The zero value says only that it is still running.
type Step struct {
	// Name is for people, and may change between releases. An example is "reading the log".
	Name string
	// Done is how much of the step's Total is finished, in a unit of the step's own. Total is 0 if it is not known.
	Done, Total int64
}

type watcherKey struct{}

// With returns a context whose operations call watch with their progress. It replaces the watcher of the parent. The
// operation waits for watch, and may call it often, and from several goroutines at once.
func With(ctx context.Context, watch func(Step)) context.Context {
	return context.WithValue(ctx, watcherKey{}, watch)
}

// Report passes a step to the context's watcher, if it has one.
func Report(ctx context.Context, step Step) {
	if watch, _ := ctx.Value(watcherKey{}).(func(Step)); watch != nil {
		watch(step)
	}
}
