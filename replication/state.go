package replication

import (
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
)

// Mode is how a broker learns of new messages in streams.
type Mode string

// The modes of a broker.
const (
	ModeWAL    Mode = "wal"    // from the write-ahead log
	ModeNotify Mode = "notify" // from eventstore.Notifier, and by polling every second
)

// State describes a tail.
type State struct {
	Mode       Mode
	Since      time.Time // start of this mode
	Decoder    string
	Reason     string        // why the tail does not read the write-ahead log now; "" if it does
	Slot       string        // "" without a slot
	Received   pglogrepl.LSN // last LSN received; 0 before the first slot
	Reconnects int           // how often the tail has lost a working slot
}

// noteLive notes that the tail reads the write-ahead log.
func (t *Tail) noteLive(slot string) {
	t.cfg.Logger.Info("the broker reads streams from the write-ahead log now", "slot", slot, "decoder", t.cfg.Decoder)
	t.setMode(slot, "")
}

// noteIdle notes that the tail ended because the broker does not need it.
func (t *Tail) noteIdle() {
	t.cfg.Logger.Info("the broker has stopped reading the write-ahead log", "reason", errNoStreamReaders)
	t.setMode("", errNoStreamReaders.Error())
}

// noteSlotLost notes that a working slot has ended.
func (t *Tail) noteSlotLost(reason string) {
	t.cfg.Logger.Warn("the broker has lost the write-ahead log and connects again: until then it reads streams from the table",
		"reason", reason)
	t.setMode("", reason)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state.Reconnects++
}

// noteNoSlot notes why there is no slot, and reports whether the reason is new.
func (t *Tail) noteNoSlot(reason string) (changed bool) {
	if t.State().Reason == reason {
		return false
	}
	t.setMode("", reason)
	return true
}

// setMode sets the tail's mode: ModeWAL if a replication slot is named, and otherwise ModeNotify, with the reason for
// falling back.
func (t *Tail) setMode(slot, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	mode := ModeNotify
	if slot != "" {
		mode = ModeWAL
	}
	if t.state.Mode != mode {
		t.state.Mode = mode
		t.state.Since = time.Now()
	}
	t.state.Slot = slot
	t.state.Reason = reason
}

// State returns the current state of the tail.
func (t *Tail) State() State {
	t.mu.Lock()
	defer t.mu.Unlock()
	state := t.state
	state.Received = pglogrepl.LSN(t.receivedLSN.Load())
	return state
}

// permanentSQLStates are the SQLSTATEs of errors that an operator has to solve.
var permanentSQLStates = map[string]bool{
	"08P01": true, // protocol_violation: a pooler refuses replication connections
	"0A000": true, // feature_not_supported
	"22023": true, // invalid_parameter_value: an older plugin, or another plugin with the same name
	"28000": true, // invalid_authorization_specification: no entry in pg_hba.conf
	"28P01": true, // invalid_password
	"42501": true, // insufficient_privilege: the role lacks REPLICATION, or may not make the publication
	"42704": true, // undefined_object
	"53300": true, // too_many_connections: max_wal_senders
	"53400": true, // configuration_limit_exceeded: max_replication_slots
	"55000": true, // object_not_in_prerequisite_state: wal_level
	"58P01": true, // undefined_file: no such plugin
}

func isPermanent(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && permanentSQLStates[pg.Code]
}
