package domain

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"
)

// LogID identifies a log with 16 hexadecimal digits. Message IDs, positions, offsets and receipts only have a meaning
// in their own log. A copy of a database has the ID of its original. "" means unknown.
type LogID string

var errNotLogID = errors.New("must be the ID of a log: 16 hexadecimal digits, as leat status shows them")

// ParseLogID parses an ID in upper or lower case.
func ParseLogID(text string) (LogID, error) {
	if raw, err := hex.DecodeString(text); err != nil || len(raw) != 8 {
		return "", errNotLogID
	}
	return LogID(strings.ToLower(text)), nil
}

// Foreign reports whether both IDs are known, and belong to different logs.
func (id LogID) Foreign(other LogID) bool { return id != "" && other != "" && id != other }

// Check returns a WrongLog error if the subject, such as "The cursor", belongs to a log other than this one.
func (id LogID) Check(subject string, named LogID) error {
	if id.Foreign(named) {
		return NewError(WrongLog, "%s belongs to the log %s, but this broker serves the log %s.", subject, named, id)
	}
	return nil
}

// Message headers about logs.
const (
	// CauseLogHeader says which log the causes of a published message belong to. The broker does not store it.
	CauseLogHeader = "leat-log"
	// ForeignCausesHeader holds the text of a stored message's ForeignCauses.
	ForeignCausesHeader = "leat-foreign-causes"
)

// ForeignCauses are causes that belong to another log. They are shown, and never looked up.
type ForeignCauses struct {
	Log        LogID       `json:"log" doc:"ID of the log in which the flow began"`
	MessageIDs []MessageID `json:"messageIds" nullable:"false" doc:"IDs of messages in that log"`
}

// String returns the value of ForeignCausesHeader, such as "17,18@3f9a1c07be52d846".
func (f ForeignCauses) String() string {
	return string(AppendCauses(nil, f.MessageIDs)) + "@" + string(f.Log)
}

// ParseForeignCauses parses the value of ForeignCausesHeader. It returns nil for any other text.
func ParseForeignCauses(text string) *ForeignCauses {
	list, named, _ := strings.Cut(text, "@")
	ids, _ := ParseCauses(list)
	if log, err := ParseLogID(named); err == nil && len(ids) > 0 {
		return &ForeignCauses{log, ids}
	}
	return nil
}

// ForeignCausesIn returns the foreign causes in the headers of a message, or nil.
func ForeignCausesIn(headers json.RawMessage) *ForeignCauses {
	var (
		members map[string]json.RawMessage
		text    string
	)
	if json.Unmarshal(headers, &members) != nil || json.Unmarshal(members[ForeignCausesHeader], &text) != nil {
		return nil
	}
	return ParseForeignCauses(text)
}
