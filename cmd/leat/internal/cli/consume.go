package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/api/client"
	"leat/cmd/leat/internal/pipe"
	"leat/eventstore/spec"
	"leat/eventstore/supervise"
)

// consumeFlags say what to do with the messages.
type consumeFlags struct {
	client.ConsumeConfig
	maxMessages int
	noAck       bool
	execCommand string
	snooze      time.Duration

	noAutoCause bool
}

func consumeCommand(c *cli) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "consume <queue>",
		Short: "Consume the messages of a queue as they arrive",
		Long: "Consume the messages of a queue as they arrive, until you interrupt the command. It prints and acks\n" +
			"each message, or runs another command for it with --exec.\n\n" +
			"sh runs that command with the payload as its stdin, and with LEAT_QUEUE, LEAT_MESSAGE_ID, LEAT_LOG_ID,\n" +
			"LEAT_ROUTING_KEY, LEAT_ATTEMPT, LEAT_CONTENT_TYPE and LEAT_HEADERS (JSON) in its environment.\n" +
			"Exit code 0 acks the message. After any other exit code, the queue's retry policy applies, and the end of\n" +
			"the command's stderr is recorded as the reason. The lease is extended while the command runs.\n" +
			"With --snooze, exit code 75 (EX_TEMPFAIL) puts the message off for that time, without counting the attempt.\n" +
			"What the command sends with leat publish or leat transact, to the same URL and with the same credentials,\n" +
			"gets the message as its cause.\n" +
			"If the connection is lost, leat says so on stderr and connects again.\n\n" +
			"If the output is a pipe, a message is acked once the reader has taken its line. When the reader closes the\n" +
			"pipe, leat releases the other messages, and exits with 141. With --exec, it does so at the first command\n" +
			"that fails after that.",
	}
	var f consumeFlags
	flags := cmd.Flags()
	flags.IntVarP(&f.maxMessages, "count", "n", 0, "end after this many messages")
	flags.BoolVar(&f.noAck, "no-ack", false, "only print the messages, and release them at the end")
	flags.StringVar(&f.execCommand, "exec", "", "run this command for each message")
	flags.DurationVar(&f.snooze, "snooze", 0, "with --exec: delay of a message whose command exits with 75; the attempt does not count")
	flags.BoolVar(&f.noAutoCause, "no-auto-cause", false, "with --exec: do not make the message the cause of what the command publishes")
	flags.IntVar(&f.Concurrency, "concurrency", 1, "number of concurrent commands, 1 to 1000")
	flags.IntVar(&f.Prefetch, "prefetch", 0, "maximum unacknowledged messages, 1 to 1000 (default: twice the concurrency, and at least 20)")
	flags.DurationVar(&f.Lease, "lease", 0, "lease of the messages, which is extended (default: the lease of the queue's policy)")
	flags.BoolVar(&f.Exclusive, "exclusive", false, "be the queue's exclusive consumer")
	flags.BoolVar(&f.Single, "single", false, "single active consumer: receive only after all earlier consumers with this flag have left")
	flags.IntVar(&f.Priority, "priority", 0, "the waiting consumers with the highest priority get messages first")
	flags.StringArrayVarP(&f.RoutingKeys, "key", "k", nil, "only messages with this routing key (repeatable)")
	cmd.RunE = c.withBroker(func(c *call) error {
		if err := f.check(cmd); err != nil {
			return err
		}
		return consume(c, f)
	})
	return cmd
}

func (f *consumeFlags) check(cmd *cobra.Command) error {
	changed := cmd.Flags().Changed
	switch {
	case f.noAck && f.execCommand != "":
		return usageErrorf(cmd, "--no-ack cannot be given with --exec")
	case changed("field") && f.execCommand != "":
		return usageErrorf(cmd, "--field cannot be given with --exec, whose command prints the output")
	case changed("concurrency") && f.execCommand == "":
		return usageErrorf(cmd, "--concurrency needs --exec")
	case f.noAutoCause && f.execCommand == "":
		return usageErrorf(cmd, "--no-auto-cause needs --exec")
	case changed("snooze") && (f.execCommand == "" || f.snooze <= 0):
		return usageErrorf(cmd, "--snooze needs --exec, and must be more than 0")
	case f.Concurrency < 1 || f.Concurrency > 1000:
		return usageErrorf(cmd, "--concurrency must be from 1 to 1000")
	case changed("prefetch") && (f.Prefetch < 1 || f.Prefetch > 1000):
		return usageErrorf(cmd, "--prefetch must be from 1 to 1000")
	case changed("count") && f.maxMessages < 1:
		return usageErrorf(cmd, "--count must be at least 1")
	case f.noAck && f.maxMessages > cmp.Or(f.Prefetch, 1000):
		return usageErrorf(cmd, "--no-ack holds every message, so --count must not exceed the prefetch of %d", cmp.Or(f.Prefetch, 1000))
	case changed("lease") && f.Lease <= 0:
		return usageErrorf(cmd, "--lease must be more than 0")
	}
	if f.noAck { // each printed message occupies a handler until the command exits
		if f.Prefetch == 0 {
			f.Prefetch = 1000
		}
		f.Concurrency = f.Prefetch
	}
	return nil
}

// consumer handles messages until it has reached the count.
type consumer struct {
	*call
	consumeFlags
	stop              context.CancelFunc
	pipe              *pipe.Writer // nil unless printed messages are acked, and go to a pipe
	fifo              atomic.Bool
	blockedByHeldKeys atomic.Bool // with --no-ack, held messages block their FIFO keys before --count is reached

	mu                          sync.Mutex
	startedCount, finishedCount int
	outputFailure               error // why nothing more can be printed
}

func consume(c *call, f consumeFlags) error {
	restoreSIGPIPE := catchSIGPIPE()
	defer restoreSIGPIPE()
	n := &connectionNotices{to: c.cmd.ErrOrStderr()}
	f.FailFast = true
	f.OnLost = n.reportDisconnected
	f.Logger = newLogger(c.cmd.ErrOrStderr(), slog.LevelWarn)
	ctx, enough := context.WithCancel(c.ctx())
	defer enough()
	e := &consumer{call: c, consumeFlags: f, stop: enough}
	f.OnConsuming = func(frame api.ConsumingFrame) {
		n.reportConnected("at " + c.args[0])
		e.fifo.Store(frame.Mode == spec.FIFO)
	}
	handle := e.print
	switch {
	case f.noAck:
		handle = e.printWithoutAck
		f.Grace = time.Nanosecond // no shutdown grace period: --no-ack handlers have no work to finish
	case f.execCommand != "":
		handle = e.runExecCommand
	default:
		var err error
		if e.pipe, err = c.outputPipe(); err != nil {
			return err
		}
		if e.pipe != nil {
			defer e.pipe.Close()
			handle = e.printToPipe
			f.Grace = pipeGrace
		}
	}
	err := c.broker.Consume(ctx, c.args[0], f.ConsumeConfig, func(handling context.Context, d api.Delivery) error {
		if !e.tryStartMessage() {
			<-ctx.Done()
			return client.ErrRelease
		}
		err := handle(handling, d)
		if write, ok := errors.AsType[*printFailedError](err); ok {
			e.stopForOutput(write)
			<-ctx.Done()
			return client.ErrRelease
		}
		if errors.Is(err, errNotTaken) {
			e.abandonMessage()
		} else if !f.noAck { // printWithoutAck has counted its message already
			e.finishMessage()
		}
		return err
	})
	if e.blockedByHeldKeys.Load() {
		return fmt.Errorf("a FIFO queue delivers the next message of a key only after an ack; to see all messages, run: %s", shellCommand("leat peek", c.args[0]))
	}
	if e.outputFailure != nil {
		err = e.outputFailure
	}
	if e.outputFailure != nil && f.execCommand != "" {
		restoreSIGPIPE() // all messages are settled, so a closed stderr may end leat now
		e.printNote("%v", e.outputFailure)
	}
	return followExitError(c.ctx(), err, f.maxMessages > 0 && e.finishedCount >= f.maxMessages)
}

// tryStartMessage reports whether the handler of one more message may begin.
func (e *consumer) tryStartMessage() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.startedCount++
	return e.maxMessages == 0 || e.startedCount <= e.maxMessages
}

// abandonMessage lets another message take this one's place in the count.
func (e *consumer) abandonMessage() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.startedCount--
}

func (e *consumer) finishMessage() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.finishedCount++
	if e.finishedCount == e.maxMessages {
		e.stop()
	}
}

// stopForOutput ends the command in good order, because its output cannot be written.
func (e *consumer) stopForOutput(failure *printFailedError) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.outputFailure = failure
	e.stop()
}

// printFailedError says that a message could not be printed, so it must not be acked or committed.
type printFailedError struct{ error }

func (e *printFailedError) Unwrap() error { return e.error }

func (e *consumer) print(_ context.Context, d api.Delivery) error {
	text, err := e.deliveryLine(d)
	if err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := e.writeLines(text); err != nil {
		return &printFailedError{fmt.Errorf("write message: %w", err)}
	}
	return nil
}

// errNotTaken releases a message whose line was still unread when the command was interrupted, or the lease was lost.
var errNotTaken = fmt.Errorf("the reader has not taken the message: %w", client.ErrRelease)

// printToPipe is like print, but returns only when the reader has taken the line.
func (e *consumer) printToPipe(ctx context.Context, d api.Delivery) error {
	text, err := e.deliveryLine(d)
	if err != nil {
		return err
	}
	switch err := e.pipe.Write(ctx, text); {
	case errors.Is(err, context.Canceled):
		return errNotTaken
	case err != nil:
		return &printFailedError{fmt.Errorf("write message: %w", err)}
	default:
		return nil
	}
}

func (p printer) deliveryLine(d api.Delivery) ([]byte, error) {
	if p.field != nil {
		return p.field.append(nil, &d)
	}
	if !p.machineReadable {
		return fmt.Appendf(nil, "%d  %s  %d  %s\n", d.MessageID, textOrDash(d.RoutingKey), d.Attempt, fullPayloadText(d.Content)), nil
	}
	d.Content = api.SingleLineContent(d.Content)
	text, err := api.Marshal(&d)
	return append(text, '\n'), err
}

// printWithoutAck is the handler for --no-ack. It prints a message and keeps it leased until the command exits, so that it is not
// redelivered immediately.
func (e *consumer) printWithoutAck(ctx context.Context, d api.Delivery) error {
	if err := e.print(ctx, d); err != nil {
		return err
	}
	e.finishMessage()
	if e.fifo.Load() && e.maxMessages > 0 {
		e.stopIfKeysBlocked(ctx)
	}
	<-ctx.Done()
	return client.ErrRelease
}

// blockedKeysTimeout is how long consume --no-ack --count waits for the next FIFO message before giving up, since the unacked
// messages block their routing keys.
const blockedKeysTimeout = 1500 * time.Millisecond

// stopIfKeysBlocked ends the command if no further message arrives, because the held ones block their keys.
func (e *consumer) stopIfKeysBlocked(ctx context.Context) {
	begun := func() int {
		e.mu.Lock()
		defer e.mu.Unlock()
		return e.startedCount
	}
	if before := begun(); supervise.Sleep(ctx, blockedKeysTimeout) && begun() == before && before < e.maxMessages {
		e.blockedByHeldKeys.Store(true)
		e.stop()
	}
}

// messageEnvironment returns the environment variables that describe a message to the command.
func messageEnvironment(d api.Delivery) []string {
	return []string{
		"LEAT_QUEUE=" + d.Channel,
		"LEAT_MESSAGE_ID=" + d.MessageID.String(),
		"LEAT_LOG_ID=" + string(d.Log),
		"LEAT_ROUTING_KEY=" + d.RoutingKey,
		fmt.Sprintf("LEAT_ATTEMPT=%d", d.Attempt),
		"LEAT_CONTENT_TYPE=" + d.ContentType,
		"LEAT_HEADERS=" + string(d.Headers),
	}
}

// runExecCommand runs the command. The command gets SIGTERM if the lease of the message is lost, or if the
// time to finish is over.
func (e *consumer) runExecCommand(ctx context.Context, d api.Delivery) error {
	cmd := exec.CommandContext(ctx, "sh", "-c", e.execCommand)
	if err := useOwnProcessGroup(cmd); err != nil {
		return err
	}
	cmd.Env = append(append(os.Environ(), messageEnvironment(d)...), e.causeEnvironment(d))
	stderr, err := newStderrTail(unwrapEscaper(e.cmd.ErrOrStderr()))
	if err != nil {
		return fmt.Errorf("run command: %w", err)
	}
	cmd.Stdout, cmd.Stderr = unwrapEscaper(e.out), stderr.pipe
	cmd.WaitDelay = 10 * time.Second
	failure := runWithInput(cmd, d.Bytes())
	err = stderr.finish(failure)
	if stderr.lostReader.Load() { // the command has not noticed that, so its result counts
		e.stopForOutput(&printFailedError{fmt.Errorf("write the command's stderr: %w", syscall.EPIPE)})
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && e.snooze > 0 && exit.ExitCode() == exitTempFail {
		return client.Snooze(e.snooze)
	}
	// Commands report a closed pipe in many ways, so any failure may be due to it, and would recur for every message.
	if err != nil && hasLostReader(cmd.Stdout) {
		return &printFailedError{fmt.Errorf("message %d stays in the queue: write the command's output: %w (%w)", d.MessageID, syscall.EPIPE, failure)}
	}
	if err != nil {
		e.printNote("message %d: %v", d.MessageID, failure)
		// The client does not log a NackError. Flatten its cause, or the nack would store the chain as a useless stack trace.
		return &client.NackError{Err: errors.New(err.Error())}
	}
	return nil
}

// exitTempFail is EX_TEMPFAIL of sysexits.h.
const exitTempFail = 75

// runWithInput runs a command, which need not read its input.
func runWithInput(cmd *exec.Cmd, input []byte) error {
	stdin, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("run command: %w", err)
	}
	_, writeErr := stdin.Write(input)
	if closeErr := stdin.Close(); writeErr == nil {
		writeErr = closeErr
	}
	err = cmd.Wait()
	if err == nil && writeErr != nil && !errors.Is(writeErr, syscall.EPIPE) && !errors.Is(writeErr, io.ErrClosedPipe) {
		err = fmt.Errorf("write payload: %w", writeErr)
	}
	return err
}
