package cli

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"leat/api"
	"leat/eventstore/domain"
	"leat/eventstore/literal"
	"leat/eventstore/spec"
)

// flagByAPIField maps API fields to flags whose names differ by more than spelling. It does not cover policy fields.
var flagByAPIField = map[string]string{
	"routingKey": "key", "routingKeys": "key", "channel": "to", "target": "to", "rights": "allow", "channels": "allow", "claims": "claim",
	"match.type": "match", "match.pattern": "pattern", "match.headers": "headers", "match.mode": "headers-mode",
	"filter.routingKey": "key", "filter.diedAfter": "after", "filter.diedBefore": "before", "messageIds": "id", "ids": "id",
}

// flagFor returns the flag of cmd that sets a field of the API, or nil.
func flagFor(cmd *cobra.Command, field string) (found *pflag.Flag) {
	for _, f := range spec.PolicyFields() {
		if field == "policy."+f.Path || field == f.Path && strings.HasPrefix(field, "retry.") { // for replication points, the retry fields have no "policy." prefix
			return cmd.Flags().Lookup(f.Flag)
		}
	}
	cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		if literal.Keyword(strings.TrimPrefix(field, "filter."), flag.Name) == flag.Name {
			found = flag
		}
	})
	if found == nil {
		found = cmd.Flags().Lookup(flagByAPIField[field])
	}
	return found
}

// detailWithFlagNames returns the detail of a problem in the terms of the command line: with the flag in place of the field, and
// without the index in a request that has only one item.
func detailWithFlagNames(cmd *cobra.Command, p *api.Problem) string {
	if len(p.Errors) != 1 || p.Errors[0].Line > 0 {
		return p.Detail
	}
	item := p.Errors[0]
	detail := p.Detail
	flag := flagFor(cmd, item.Field)
	if flag != nil || slices.Contains([]string{"publish", "schedule declare"}, canonicalCommandPath(cmd)) {
		detail = strings.TrimPrefix(detail, "Item 0: ")
	}
	if rest, ok := strings.CutPrefix(detail, item.Field+" "); ok && flag != nil {
		return "--" + flag.Name + " " + strings.Replace(rest, "the nextCursor", "the cursor at the end", 1)
	}
	return detail
}

// adviceByErrorCode says what to do about a problem, whichever command has met it.
var adviceByErrorCode = map[domain.Code]string{
	domain.ChannelNotFound:    "see leat channel list, or make one with leat channel declare",
	domain.ChannelNotEmpty:    "leat peek shows the messages; --force removes them",
	domain.LinkNotFound:       "see leat link list",
	domain.LinkConflict:       "see leat link alter, leat link enable and leat link disable",
	domain.WouldOvertake:      "leat circuit close recovers a key's dead letters in order; --overtake lets only the named ones pass",
	domain.WouldExpire:        expiryChoices,
	domain.OrderLost:          "standard queues and dead letters have no order: link from an exchange, a FIFO queue or a stream, or to a standard queue",
	domain.PointNotFound:      "see leat point list, or make one with leat point create",
	domain.RelayNotFound:      "see leat relay list",
	domain.MirrorNotFound:     "see leat mirror list",
	domain.ScheduleNotFound:   "see leat schedule list",
	domain.RepublishNotFound:  "see leat republish list",
	domain.ProjectionNotFound: "see leat projection list",
	domain.UserNotFound:       "see leat user list, or make one with leat user create",
	domain.TokenNotFound:      "see leat token list",
	domain.MessageNotFound:    "leat peek and leat find show the ids of messages",
	domain.MessageNotWaiting:  "leat trace shows what has happened to it",
	domain.MessageNotDead:     "leat dead-letters list shows the dead letters of a queue, and leat trace what has happened to a message",
	domain.QueueFull:          "consume or purge its messages, or raise its limit with leat channel alter",
	domain.ProducerRefused:    "leat channel show lists its producers, and leat channel alter --producers changes them",
	domain.DedupConflict:      "give each new message its own dedup id",
	api.Forbidden:             "leat user show lists your rights; an administrator changes them with leat user alter",
	api.Unauthenticated: "put your token into " + tokenVariable + ", name a file that has it with --token-file, " +
		"or save it with leat context save --token-stdin",
}

// adviceFor returns what the user can do about the problem that err wraps, or "".
func (c *cli) adviceFor(cmd *cobra.Command, err error, p *api.Problem) string {
	command := canonicalCommandPath(cmd)
	field := ""
	first := cmd.Flags().Arg(0)
	if len(p.Errors) > 0 {
		field = p.Errors[0].Field
	}
	switch flag := flagFor(cmd, field); {
	case p.Code == domain.ChannelNotFound && p.Subcode == domain.SubcodeWrongKind:
		return "" // wrong kind of channel: the error's detail already says what to do
	case p.Code == domain.ChannelNotFound && isArchiveRefusal(err):
		return "leat log --archive with --kind channel.declared lists its channels"
	case p.Code == domain.MessageNotFound && command == "trace" && cmd.Flags().Changed("archive"):
		return "leat find --archive shows the ids of its messages; without --archive, the broker has the newer ones"
	case p.Subcode == domain.SubcodeGap && cmd.Flags().Lookup("across-gaps") != nil:
		return "--across-gaps reads the rest"
	case p.Subcode == domain.SubcodeNoConsumer:
		return shellCommand("leat consumers", first) + " lists their names"
	case p.Code == domain.ChannelConflict && flag != nil && strings.HasPrefix(field, "policy."):
		return "to change it, run " + shellCommand("leat channel alter", first, flagArguments(flag)...)
	case command == "find" && (p.Code == domain.ChannelNotFound || p.Code == domain.InvalidRequest):
		return "the argument is a pattern of channels; say what to find with --text, --key, --dedup-id, --header or --payload, or give --all"
	case command == "publish" && p.Code == domain.UnknownField && cmd.Flags().Changed("ndjson"):
		return "with --ndjson, a line has the fields of a message; if each line is a payload, give --lines instead"
	case command == "user create" && p.Code == domain.NoAdmin:
		return "the first user needs --role admin, and --token or --password"
	case (command == "pause" || command == "resume") && field == "policy.paused" && p.Subcode == domain.SubcodeWrongKind:
		return "for a stream, name one of its points too: leat " + command + " <stream> <point>"
	case p.Subcode == domain.SubcodeNotVersioned:
		return "for a stream, run " + shellCommand("leat channel alter", first, "--versioned")
	case p.Code == domain.BatchEmpty && slices.Contains(cmd.Flags().Args(), "-") && command != "transact":
		return "stdin was empty"
	case p.Code == domain.NotFound && slices.Contains(cmd.Flags().Args(), ""):
		return "an argument is empty: if it comes from a variable, check that the variable is set"
	case p.Code == domain.NotFound && urlHasPath(c.url):
		return "the URL of a broker has no path, unless a proxy adds one: check --url, LEAT_URL or your context"
	case p.Code == domain.NotFound && (command == "config plan" || command == "config apply"):
		return "name a file; leat config export prints one for what is declared now"
	}
	return adviceByErrorCode[p.Code]
}

func urlHasPath(broker string) bool {
	address, err := url.Parse(broker)
	return err == nil && address.Scheme != "unix" && strings.Trim(address.Path, "/") != ""
}

// flagArguments returns the command-line arguments that reproduce a flag's value.
func flagArguments(flag *pflag.Flag) (words []string) {
	value := flag.Value
	if wrapped, ok := value.(*translatedFlag); ok {
		value = wrapped.Value
	}
	values := []string{value.String()}
	switch v := value.(type) {
	case pflag.SliceValue:
		if len(v.GetSlice()) == 0 {
			return []string{"--" + flag.Name, ""}
		}
		values = v.GetSlice()
	default:
		if value.Type() == "bool" {
			return []string{"--" + flag.Name + "=" + values[0]}
		}
		if d, err := literal.Duration(values[0]); err == nil && value.Type() == "duration" {
			values[0] = api.Duration(d).String()
		}
	}
	for _, v := range values {
		words = append(words, "--"+flag.Name, v)
	}
	return words
}

// explainTLSError describes why the TLS connection to a broker has failed, and what to do; "" for other errors.
func explainTLSError(err error) (fault, next string) {
	if _, ofBroker := errors.AsType[*url.Error](err); !ofBroker {
		return "", ""
	}
	if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "has a certificate that is not trusted (" + strings.TrimPrefix(bad.Err.Error(), "x509: ") + ")",
			"use a host name that the certificate has; name its CA in " + caFileVariable + ", or with leat context save --ca-file"
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return "does not use TLS", "write http:// in its URL"
	}
	return "", ""
}

// explainDatabaseError describes a failed connection to PostgreSQL, whose error repeats itself for each address and TLS mode.
func explainDatabaseError(err error) (fault, next string) {
	failed, ok := errors.AsType[*pgconn.ConnectError](err)
	if !ok {
		return "", ""
	}
	doing, _, _ := strings.Cut(err.Error(), failed.Error())
	// SQLSTATE classes 28 and 3D: authentication failed, or the database does not exist.
	if refusal, ok := errors.AsType[*pgconn.PgError](failed); ok {
		if !strings.HasPrefix(refusal.Code, "28") && !strings.HasPrefix(refusal.Code, "3D") {
			return "", ""
		}
		return doing + "PostgreSQL refused the connection: " + refusal.Message, "check the user, password and database in the database URL"
	}
	if dial, ok := errors.AsType[*net.OpError](failed); ok && dial.Op == "dial" {
		_, address := pgconn.NetworkAddress(failed.Config.Host, failed.Config.Port)
		return fmt.Sprintf("%sno PostgreSQL responds at %s (%v)", doing, address, dial.Err),
			"start it, or check the host and port in the database URL"
	}
	return "", ""
}
