package cli

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"
	"slices"
	"strings"

	"leat/api"
	"leat/api/client"
	"leat/eventstore/domain"
)

// autoCauseVariable passes the automatic cause to the child process of consume --exec. Its value is a message id, an @, and
// the fingerprint of the broker and credentials that received the message.
const autoCauseVariable = "LEAT_AUTO_CAUSE"

// connectionFingerprint identifies a broker and its credentials without revealing them.
func connectionFingerprint(url string, options client.Options, certificate string) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q", strings.TrimSuffix(url, "/"), options.Token, options.TokenFile, certificate))
	return fmt.Sprintf("%x", sum[:8])
}

// causeEnvironment returns the LEAT_AUTO_CAUSE entry for the --exec command, which makes this message the cause of
// whatever the command publishes. If that is disabled, the value is empty, to override one inherited
// from an outer leat consume.
func (e *consumer) causeEnvironment(d api.Delivery) string {
	if e.noAutoCause {
		return autoCauseVariable + "="
	}
	return fmt.Sprintf("%s=%d@%s", autoCauseVariable, d.MessageID, e.connFingerprint)
}

// inheritCause applies when leat runs under consume --exec: the message being handled becomes the cause of what this
// command publishes. The broker and credentials must match, because ids are local to a broker, and another user may not
// be allowed to name the message.
func (c *call) inheritCause() {
	text, identity, _ := strings.Cut(os.Getenv(autoCauseVariable), "@")
	if id, err := domain.ParseMessageID(text); err == nil && identity == c.connFingerprint {
		c.cmd.SetContext(client.WithCausesFrom(c.ctx(), logOfHandledMessage(id), id))
	}
}

// logOfHandledMessage returns the log of the message that consume --exec has passed to this command, if that is one of the ids.
// A script may name it as a cause at another broker.
func logOfHandledMessage(ids ...domain.MessageID) domain.LogID {
	if id, err := domain.ParseMessageID(os.Getenv("LEAT_MESSAGE_ID")); err != nil || !slices.Contains(ids, id) {
		return ""
	}
	log, _ := domain.ParseLogID(os.Getenv("LEAT_LOG_ID")) // an invalid value counts as none
	return log
}

// noCause is the value of --caused-by that turns the automatic cause off.
const noCause = "none"

// applyCausedByFlag applies the values of --caused-by.
func (c *call) applyCausedByFlag(values []string) error {
	if len(values) == 0 {
		c.inheritCause()
		return nil
	}
	if len(values) == 1 && values[0] == noCause {
		return nil
	}
	var (
		ids []domain.MessageID
		log domain.LogID
	)
	for i, value := range values {
		list, suffix, qualified := strings.Cut(value, "@")
		named, ok := parseMessageIDs(list)
		of, err := domain.ParseLogID(strings.TrimSpace(suffix))
		if !ok || qualified && err != nil {
			return usageErrorf(c.cmd, "--caused-by takes message ids, such as 17,18 or 17,18@LOG_ID, or %s; not %q", noCause, value)
		}
		if i > 0 && of != log {
			return usageErrorf(c.cmd, "--caused-by: all causes have to belong to the same log")
		}
		ids = append(ids, named...)
		log = of
	}
	c.cmd.SetContext(client.WithCausesFrom(c.ctx(), cmp.Or(log, logOfHandledMessage(ids...)), ids...))
	return nil
}

// parseMessageIDs parses a non-empty list of message ids or receipts, separated by commas or whitespace, such as the
// line breaks in --field output.
func parseMessageIDs(list string) (ids []domain.MessageID, ok bool) {
	for text := range strings.FieldsSeq(strings.ReplaceAll(list, ",", " ")) {
		id, err := parseMessageID(text)
		if err != nil {
			return nil, false
		}
		ids = append(ids, id)
	}
	return ids, len(ids) > 0
}
