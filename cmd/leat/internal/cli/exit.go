package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"leat/api"
	"leat/eventstore/domain"
)

// Exit codes, for scripts.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitDifferent   = 3
	exitNoResult    = 4
	exitRefused     = 5
	exitInterrupted = 130 // as in a shell after SIGINT
	exitClosedPipe  = 141 // as in a shell after SIGPIPE
)

const exitCodesHelp = `Exit codes:
  0    done
  1    failed; the reason is on stderr, with the code of the HTTP API
  2    wrong usage; nothing was tried
  3    verify: the queue views differ from the log, or the log, a proof or an archive differs from its seals; config plan: there are changes; reconcile: there are differences; outbox status: rows are stuck, or a forwarder fails
  4    nothing found: poll got no message, there is no such channel or message, or there are no seals to verify
  5    incomplete: a list lacks something that no flag of yours has excluded; reconcile: effects may wait in an outbox. Partly done: some receipts, ids, or messages of --partial were refused, or a full queue had no room for some; config plan: some changes are impossible; config import: an exchange, a queue or a binding was left out; erase: the next leat archive has to finish the erasure; archive --takeover: an archive could not be read
  130  interrupted
  141  the output is a pipe that its reader has closed`

// exitError ends leat with its own exit code.
type exitError struct {
	code int
	text string
}

func (e *exitError) Error() string { return e.text }

var (
	errViewsDiffer         = &exitError{exitDifferent, "the queue views differ from the log: run leat rebuild"}
	errChainBroken         = &exitError{exitDifferent, "the log differs from its seals"}
	errUnsealed            = &exitError{exitNoResult, "nothing of the log is sealed: leat serve --seal 1m seals it regularly, and leat log seal seals it now"}
	errNotReady            = &exitError{exitFailed, "the broker cannot serve now"}
	errNoMessageFound      = &exitError{exitNoResult, "no message was found"}
	errIncomplete          = &exitError{exitRefused, "the answer is incomplete"}
	errDefaultLimit        = &exitError{exitRefused, "the answer has reached the default limit: give --limit, or export the list with -o csv or --field"}
	errNoMessageDelivered  = &exitError{exitNoResult, "no message came"}
	errSomeReceiptsRefused = &exitError{exitRefused, "some receipts were refused"}
	errSomeUnchanged       = &exitError{exitRefused, "some messages stay as they were"}
	errChangesPending      = &exitError{exitDifferent, "there are changes: leat config apply makes them"}
	errImpossibleChanges   = &exitError{exitRefused, "some changes are impossible, so leat config apply would make none"}
	errSomeMessagesRefused = &exitError{exitRefused, "some messages were refused"}
)

func exitCode(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	if _, ok := errors.AsType[*usageError](err); ok {
		return exitUsage
	}
	if _, ok := errors.AsType[*oldBrokerError](err); ok {
		return exitFailed
	}
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Status == http.StatusNotFound {
		return exitNoResult
	}
	return exitFailed
}

// isOnlyContextError reports whether err only says that ctx has ended.
func isOnlyContextError(ctx context.Context, err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.Cause(ctx))
}

// printError writes an error: as text, or with -o json as a problem of the HTTP API.
func (c *cli) printError(w io.Writer, cmd *cobra.Command, err error) {
	problem, refused := errors.AsType[*api.Problem](err)
	if refused && c.output == jsonOutput {
		if text, jsonErr := api.Marshal(problem); jsonErr == nil {
			fmt.Fprintf(w, "%s\n", text)
			return
		}
	}
	old, tooOld := errors.AsType[*oldBrokerError](err)
	if tooOld && old.feature != "" {
		fmt.Fprintf(w, "leat: the broker is too old for %s: %s\n", old.feature, old.versionsText())
		fmt.Fprintln(w, "  upgrade the broker; docs/operations/upgrade.md says how")
		return
	}
	if next := archiveAdvice(cmd, err); next != "" {
		fmt.Fprintf(w, "leat: %s\n  %s\n", maskPasswords(err.Error()), next)
		return
	}
	if dial, ok := asUnreachableError(err); ok {
		fmt.Fprintf(w, "leat: no broker responds at %s (%v)\n", withoutPassword(c.url), dial.Err)
		if c.contextName != "" {
			fmt.Fprintf(w, "  that is the URL of the context %s; see leat context list\n", terminalSafe(c.contextName))
		}
		fmt.Fprintln(w, "  start one with: leat serve; or name another with --url or LEAT_URL")
		return
	}
	if fault, next := explainTLSError(err); fault != "" && c.savedContext != nil {
		fmt.Fprintf(w, "leat: the broker at %s %s\n  %s\n", withoutPassword(c.url), fault, next)
		return
	}
	if fault, next := explainDatabaseError(err); fault != "" {
		fmt.Fprintf(w, "leat: %s\n  %s\n", fault, next)
		return
	}
	text := err.Error()
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		text = strings.Replace(text, syntax.Error(), "it is not JSON", 1)
	}
	if refused {
		text = strings.Replace(text, problem.Detail, detailWithFlagNames(cmd, problem), 1)
	}
	fmt.Fprintln(w, "leat:", maskPasswords(text))
	if refused {
		_, lines := errors.AsType[*linesError](err)
		printProblemItems(w, problem, lines, maskPasswords(c.adviceFor(cmd, err, problem)))
	}
	if tooOld {
		fmt.Fprintf(w, "  the broker may be too old for this: %s\n", old.versionsText())
	}
	if usage, ok := errors.AsType[*usageError](err); ok {
		usage.printHint(w)
	}
}

var (
	passwordInURL       = regexp.MustCompile(`(://[^\s:/@"]*:)[^\s"]+@`)
	mirrorVariableInURL = regexp.MustCompile(`^://[^:]*:LEAT_MIRROR_[A-Z0-9_]+@$`) // a placeholder, not a real password
	passwordAsKeyword   = regexp.MustCompile(`(?i)(password\s*=\s*)('[^']*'|[^\s&"]+)`)
)

// maskPasswords hides the passwords of URLs and connection strings in text. Error messages need this because they may
// quote an argument that is a misplaced connection string.
func maskPasswords(text string) string {
	text = passwordInURL.ReplaceAllStringFunc(text, func(found string) string {
		if mirrorVariableInURL.MatchString(found) {
			return found
		}
		return passwordInURL.ReplaceAllString(found, "${1}xxxxx@")
	})
	return passwordAsKeyword.ReplaceAllString(text, "${1}xxxxx")
}

// withoutPassword returns the URL of a broker without its password.
func withoutPassword(broker string) string {
	address, err := url.Parse(broker)
	if err != nil {
		return "" // an invalid URL has already been rejected
	}
	return address.Redacted()
}

// asUnreachableError reports whether the broker could not be reached. It does not match database errors, which have no URL.
func asUnreachableError(err error) (*net.OpError, bool) {
	call, ok := errors.AsType[*url.Error](err)
	if !ok {
		return nil, false
	}
	dial, ok := errors.AsType[*net.OpError](call)
	return dial, ok && dial.Op == "dial"
}

// printProblemItems prints the invalid items of a rejected request. It skips a single item, which the error message has already
// described. Line numbers start at 1, as in editors.
func printProblemItems(w io.Writer, p *api.Problem, lines bool, next string) {
	for _, item := range p.Errors {
		if len(p.Errors) == 1 {
			break
		}
		fmt.Fprint(w, "  ")
		switch {
		case item.Line > 0:
			fmt.Fprintf(w, "line %d: ", item.Line)
		case item.Index != nil && lines:
			fmt.Fprintf(w, "line %d: ", *item.Index+1)
		case item.Index != nil:
			fmt.Fprintf(w, "item %d: ", *item.Index)
		}
		if item.Field != "" {
			fmt.Fprintf(w, "%s: ", item.Field)
		}
		fmt.Fprintf(w, "%s: %s\n", item.Code, item.Detail)
	}
	if next != "" {
		fmt.Fprintln(w, "  "+next)
	}
	if p.Uncertain {
		fmt.Fprintln(w, "  the outcome is uncertain: the command may have taken effect")
	}
	if p.Resume != nil {
		fmt.Fprintf(w, "  you can continue at offset %d of epoch %d\n", p.Resume.Offset, p.Resume.Epoch)
	}
	if p.Status >= http.StatusInternalServerError && p.RequestID != "" && p.Code != domain.Busy {
		fmt.Fprintf(w, "  the broker's log has more under request %s\n", p.RequestID)
	}
}
