package eventstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/puddle/v2"

	"leat/eventstore/domain"
	"leat/eventstore/pgsession"
	"leat/eventstore/spec"
)

// The retry delays that temporary errors suggest in RetryAfter.
const (
	retryAfterRebuilding  = 1 * time.Second
	retryAfterUnavailable = 1 * time.Second
	retryAfterDiskFull    = 5 * time.Second
	retryAfterBusy        = 250 * time.Millisecond
	retryAfterNoPartition = 1 * time.Second
)

// codeBySQLState has the SQLSTATEs that Leat's own functions raise.
var codeBySQLState = map[string]domain.Code{
	"LE001": domain.ViewsRebuilding,
	"LE002": domain.ChannelNotFound,
	"LE003": domain.InvalidField,
	"LE004": domain.ChannelConflict,
	"LE005": domain.ChannelNotEmpty,
	"LE006": domain.DedupConflict,
	"LE007": domain.ReceiptMalformed,
	"LE008": domain.MessageNotFound,
	"LE011": domain.LeaseLost,
	"LE012": domain.AlreadySettled,
	"LE013": domain.ReceiptUnknown,
	"LE020": domain.LinkNotFound,
	"LE021": domain.LinkConflict,
	"LE022": domain.LinkCycle,
	"LE023": domain.OrderLost,
	"LE024": domain.ChannelInUse,
	"LE025": domain.WouldOvertake,
	"LE026": domain.WouldExpire,
	"LE030": domain.EpochChanged,
	"LE031": domain.OffsetGone,
	"LE032": domain.OffsetAhead,
	"LE033": domain.PointNotFound,
	"LE034": domain.PointConflict,
	"LE035": domain.PointTaken,
	"LE036": domain.CommitBehind,
	"LE037": domain.PointMoved,
	"LE038": domain.StreamIsClosed,
	"LE039": domain.VersionConflict,
	"LE040": domain.ProjectionNotFound,
	"LE060": domain.RelayNotFound,
	"LE061": domain.RelayConflict,
	"LE050": domain.RepublishNotFound,
	"LE051": domain.RepublishTaken,
	"LE052": domain.PositionAhead,
	"LE053": domain.EventsGone,
	"LE080": domain.DiskLow,
	"LE090": domain.ProducerRefused,
	"LE091": domain.BatchTooLarge,
	"LE092": domain.QueueFull,
	"LE100": domain.UserNotFound,
	"LE101": domain.UserConflict,
	"LE102": domain.TokenNotFound,
	"LE103": domain.NoAdmin,
	"LE104": domain.ScheduleNotFound,
	"LE105": domain.MirrorNotFound,
}

// FromPg converts an error of the database, or of the connection to it, to an *Error. It
// returns other errors unchanged, such as a cancelled context.
func FromPg(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*domain.Error](err); ok {
		return err
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return errorFromSQLState(pg, err)
	}
	if Unreachable(err) {
		return unavailableError(err)
	}
	return err
}

func errorFromSQLState(pg *pgconn.PgError, err error) error {
	if code, ok := codeBySQLState[pg.Code]; ok {
		e := &domain.Error{Code: code, Message: pg.Message, Field: pg.ColumnName, Index: -1, Cause: err}
		e.Subcode = pg.DataTypeName // raised as datatype, because RAISE has no custom fields
		if i, bad := strconv.Atoi(pg.ConstraintName); bad == nil {
			e.Index = i
			e.Message = strings.TrimPrefix(e.Message, fmt.Sprintf("message %d: ", i))
		}
		if e.Field != "" { // strip the field name, which the message includes only for SQL callers
			e.Message = strings.TrimPrefix(e.Message, e.Field+" ")
		}
		e.Resume = parseResumePosition(pg.Detail)
		if first, bad := domain.ParsePosition(pg.Detail); bad == nil && code == domain.EventsGone {
			e.First = first
		}
		switch code {
		case domain.ViewsRebuilding:
			e.Message = "The queue views are being rebuilt from the log; try again soon."
			e.RetryAfter = retryAfterRebuilding
		case domain.DiskLow:
			e.RetryAfter = retryAfterDiskFull
		case domain.QueueFull:
			e.RetryAfter = domain.RetryFull
		}
		return e
	}
	switch {
	case pg.Code == "53100":
		return &domain.Error{
			Code:       domain.DiskFull,
			Message:    "The disk of the database is full. Purging messages does not help, since the log keeps them: give the database more space.",
			Index:      -1,
			RetryAfter: retryAfterDiskFull,
			Uncertain:  mayHaveCommitted(err),
			Cause:      err,
		}
	case Unreachable(err):
		return unavailableError(err)
	case pg.Code == "23514" && pg.SchemaName == "leat" && pg.TableName == "events": // the error says: no partition found for row
		return &domain.Error{
			Code:       domain.Busy,
			Message:    "The log has no partition for new events. A broker makes one within seconds; select leat.make_partitions() does it now.",
			Index:      -1,
			RetryAfter: retryAfterNoPartition,
			Cause:      err,
		}
	case pg.Code == "XX000" && strings.HasPrefix(pg.Message, "cache lookup failed for function"): // the function was replaced after the call was planned
		return &domain.Error{
			Code:       domain.Busy,
			Message:    "A newer broker has just replaced the SQL functions; try again.",
			Index:      -1,
			RetryAfter: retryAfterBusy,
			Cause:      err,
		}
	case pg.Code == "55P03", pg.Code == "40P01", pg.Code == "40001": // lock not available, deadlock, serialization
		return &domain.Error{
			Code:       domain.Busy,
			Message:    "Another transaction holds what this call needs; try again.",
			Index:      -1,
			RetryAfter: retryAfterBusy,
			Cause:      err,
		}
	default:
		return err
	}
}

// parseResumePosition parses the detail of an error about a position in a stream: the position where
// the caller can continue.
func parseResumePosition(detail string) *domain.StreamPosition {
	p, err := domain.ParseStreamPosition(detail)
	if err != nil {
		return nil
	}
	return &p
}

func unavailableError(err error) *domain.Error {
	return &domain.Error{
		Code:       domain.DatabaseUnavailable,
		Message:    cmp.Or(exhaustedResource(err), readOnlyCause(err), "The database cannot be reached or cannot serve now; try again."),
		Index:      -1,
		RetryAfter: retryAfterUnavailable,
		Uncertain:  mayHaveCommitted(err),
		Cause:      err,
	}
}

// exhaustedResource describes which resource the server has run out of, or returns "". It matches only a setting's name in the
// error's hint, because the rest of the hint may be localized.
func exhaustedResource(err error) string {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	switch {
	case !ok || !strings.HasPrefix(pg.Code, "53"): // insufficient resources
		return ""
	case strings.Contains(pg.Hint, "max_locks_per_transaction"):
		return "PostgreSQL's lock table is full. Try again, and raise max_locks_per_transaction if it recurs; leat doctor suggests a value."
	case pg.Code == "53200":
		return fmt.Sprintf("PostgreSQL has run out of memory (%s); try again.", pg.Message)
	default: // too many connections, or another configured limit
		return fmt.Sprintf("PostgreSQL has reached a limit (%s); try again.", pg.Message)
	}
}

// readOnlyCause says that the database refuses writes, or returns "". The error does not tell why it does.
func readOnlyCause(err error) string {
	if !pgsession.ReadOnly(err) {
		return ""
	}
	return "The database is read-only: its disk may be almost full, or its primary or synchronous standby may be down. Try again, or run leat doctor."
}

// mayHaveCommitted reports whether the transaction of a failed statement may have been committed nevertheless.
func mayHaveCommitted(err error) bool {
	if _, refused := errors.AsType[*pgconn.ConnectError](err); refused {
		return false
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		// These errors can arrive after a successful commit: the session was terminated, or a pooler lost the server
		// (SQLSTATE class 08).
		return pg.Code == "57P01" || pg.Code == "57P02" || strings.HasPrefix(pg.Code, "08") || pg.SeverityUnlocalized == "PANIC"
	}
	return !pgconn.SafeToRetry(err) && !errors.Is(err, puddle.ErrClosedPool)
}

// Unreachable reports whether an error says that the database as a whole cannot serve.
// Examples are a lost connection, a shutdown, a recovery, a standby, a full disk and a
// time-out. A cancelled context is not such an error.
func Unreachable(err error) bool {
	if errors.Is(err, context.Canceled) {
		return false
	}
	if _, ok := errors.AsType[*pgconn.ConnectError](err); ok { // any failure to connect counts as unreachable, even a wrong password
		return true
	}
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		switch pg.Code {
		case "25006", "57014", "57P01", "57P02", "57P03", "57P04", "57P05": // read-only, cancelled, shutdown, crash, starting up, ...
			return true
		default:
			return strings.HasPrefix(pg.Code, "08") || strings.HasPrefix(pg.Code, "53") || pg.Code == "58030" || pgsession.Recovering(pg)
		}
	}
	if _, ok := errors.AsType[*fs.PathError](err); ok { // an error about a file or bucket object is never a database outage
		return false
	}
	if e, ok := errors.AsType[net.Error](err); ok {
		if _, bare := e.(syscall.Errno); !bare { // every Errno implements net.Error, so a bare one need not be a network failure
			return true
		}
	}
	for _, gone := range []error{
		context.DeadlineExceeded, io.EOF, io.ErrUnexpectedEOF, net.ErrClosed,
		pgconn.ErrConnClosed, puddle.ErrClosedPool, syscall.EPIPE, syscall.ECONNRESET, syscall.ECONNREFUSED,
	} {
		if errors.Is(err, gone) {
			return true
		}
	}
	return false
}

// NoQueue is the error for a channel that is not a queue. It says what to use instead.
func NoQueue(name, kind string) *domain.Error {
	e := domain.NewError(domain.ChannelNotFound, "There is no queue %q: it is ", name)
	e.Subcode = domain.SubcodeWrongKind
	switch kind {
	case spec.Stream:
		e.Message += fmt.Sprintf("a stream. Subscribe to it (/v1/streams/%s/subscribe, leat tail) instead.", name)
	case spec.Exchange:
		e.Message += "an exchange, which stores nothing. Link it to a queue (leat link declare), and use that."
	default:
		e.Message += fmt.Sprintf("a channel of kind %s.", kind)
	}
	return e
}

func init() { domain.FromDriver = FromPg }
