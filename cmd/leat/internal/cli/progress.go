package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/schollz/progressbar/v3"
	"github.com/spf13/cobra"

	"leat/eventstore/progress"
)

// showSpinner shows a spinner on a terminal.
func showSpinner(what string) (done func()) {
	_, done = showCounter(what, progressbar.OptionSetRenderBlankState(true)) // otherwise it would wait for a first count
	return done
}

// showCounter shows on a terminal how much work is done. The total is not known.
func showCounter(what string, options ...progressbar.Option) (add func(int), done func()) {
	if !isTerminal(os.Stderr) {
		return func(int) {}, func() {}
	}
	bar := progressbar.NewOptions(-1, slices.Concat(barOptions(what), []progressbar.Option{progressbar.OptionSpinnerType(14)}, options)...)
	// If the terminal fails, nothing can be shown, but the work continues.
	return func(n int) { _ = bar.Add(n) }, func() { _ = bar.Finish() }
}

// progressLines prints a line every five seconds where stderr is no terminal, and so shows no progress bar.
type progressLines struct {
	to      io.Writer
	printed time.Time // zero to print the first line at once
}

func (p *progressLines) printf(format string, args ...any) {
	if time.Since(p.printed) > 5*time.Second && !isTerminal(os.Stderr) {
		fmt.Fprintf(p.to, format+"\n", args...)
		p.printed = time.Now()
	}
}

const progressInterval = 200 * time.Millisecond

// pollProgress shows a progress bar on a terminal until done is called. It polls look for the progress.
func pollProgress(ctx context.Context, what string, look func(context.Context) (done, total int64, err error)) (done func()) {
	if !isTerminal(os.Stderr) {
		return func() {}
	}
	// The heartbeats of a slow look must not replace those of the command's own request in the status line.
	ctx, stop := context.WithCancel(progress.With(ctx, func(progress.Step) {}))
	var drawing sync.WaitGroup
	drawing.Go(func() {
		bar := progressbar.NewOptions64(1, append(barOptions(what), progressbar.OptionSetPredictTime(true))...)
		defer func() { _ = bar.Finish() }() // if the terminal fails, nothing can be shown
		tick := time.NewTicker(progressInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
			if now, total, err := look(ctx); err == nil && total > 0 {
				bar.ChangeMax64(max(now, total) + 1) // +1 keeps the bar from completing early
				_ = bar.Set64(now)
			}
		}
	})
	return func() {
		stop()
		drawing.Wait()
	}
}

func barOptions(what string) []progressbar.Option {
	return []progressbar.Option{
		progressbar.OptionSetDescription(what),
		progressbar.OptionSetWriter(barWriter{}),
		progressbar.OptionSetElapsedTime(true),
		progressbar.OptionClearOnFinish(),
	}
}

// showProgressBar shows a progress bar on a terminal. Call hide before writing other output.
func showProgressBar(what string) (show func(done, total int64), hide func()) {
	showAt, hide := showTimedProgressBar(what)
	return func(done, total int64) { showAt(done, total, nil) }, hide
}

// showTimedProgressBar is showProgressBar for work that goes through the log. It names the last time that it was told of.
func showTimedProgressBar(what string) (show func(done, total int64, reached *time.Time), hide func()) {
	if !isTerminal(os.Stderr) {
		return func(_, _ int64, _ *time.Time) {}, func() {}
	}
	bar := progressbar.NewOptions64(1, append(barOptions(what), progressbar.OptionSetPredictTime(true))...)
	return func(done, total int64, reached *time.Time) {
		if reached != nil {
			bar.Describe(what + ", now at " + reached.Local().Format("2006-01-02 15:04"))
		}
		bar.ChangeMax64(total + 1) // +1 keeps the bar from completing early
		_ = bar.Set64(done)        // if the terminal fails, nothing can be shown
	}, func() { _ = bar.Clear() }
}

// stepProgress shows a bar for each step on a terminal. Elsewhere it prints a line when a step
// begins, and every five seconds.
func stepProgress(cmd *cobra.Command) (report func(step string, done, total int64), done func()) {
	var (
		current string
		lines   progressLines
		show    func(done, total int64)
		hide    = func() {}
	)
	return func(step string, done, total int64) {
		if step != current {
			hide()
			show, hide = showProgressBar(step)
			current = step
			lines = progressLines{to: cmd.ErrOrStderr()}
		}
		show(done, total)
		lines.printf("%s: %d%%", step, 100*done/max(total, 1))
	}, func() { hide() }
}
