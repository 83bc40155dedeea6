package cli

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/mod/semver"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// oldBrokerError says that the broker lacks what a command has asked for.
type oldBrokerError struct {
	feature string // the command or flag; "" if the request was the user's own text, which may also be misspelt
	version string // of the broker; "" if the user may not read it
	err     error
}

func (e *oldBrokerError) Unwrap() error { return e.err }

func (e *oldBrokerError) Error() string { return e.err.Error() }

func (e *oldBrokerError) versionsText() string {
	if e.version == "" {
		return "this program is " + version
	}
	return fmt.Sprintf("it runs %s, and this program is %s", terminalSafe(e.version), version)
}

// wrapIfOldBroker returns an *oldBrokerError if a broker of an earlier release did not know a route or a field, and otherwise err.
// It asks broker for the version, because the call's own client may add --as-of to every request.
func (c *call) wrapIfOldBroker(broker *client.Client, err error) error {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return err
	}
	noRoute := p.Code == domain.MethodNotAllowed || p.Subcode == domain.SubcodeNoRoute
	if !noRoute && p.Code != domain.UnknownField {
		return err
	}
	if noRoute && slices.Contains(c.args, "") {
		return err // an empty argument makes the URL path invalid for any broker version
	}
	old := &oldBrokerError{feature: c.commandWithFlagNames(), err: err}
	if !noRoute && len(p.Errors) > 0 {
		if flag := flagFor(c.cmd, p.Errors[0].Field); flag != nil && flag.Changed {
			old.feature = "--" + flag.Name
		} else if c.cmd.Flags().Changed("ndjson") || slices.Contains([]string{"config plan", "config apply"}, canonicalCommandPath(c.cmd)) {
			old.feature = ""
		}
	}
	status, statusErr := broker.Status(c.ctx())
	if refusal, ok := errors.AsType[*api.Problem](statusErr); ok && refusal.Status == http.StatusForbidden && old.feature != "" {
		return old // the user may not read the version, but only an old broker rejects this request
	}
	if statusErr != nil || !isOlderVersion(status.Version, version) {
		return err
	}
	old.version = status.Version
	return old
}

// commandWithFlagNames returns the command with the names of the flags that it was given, apart from the global ones.
func (c *call) commandWithFlagNames() string {
	words := []string{c.cmd.CommandPath()}
	c.cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if flag.Changed {
			words = append(words, "--"+flag.Name)
		}
	})
	return strings.Join(words, " ")
}

// isOlderVersion compares two versions by their numbers.
func isOlderVersion(theirs, ours string) bool {
	return semver.Compare("v"+theirs, "v"+ours) < 0
}
