package api

import (
	"fmt"

	"leat/eventstore/domain"
)

const (
	// LogHeader has the ID of the log in every HTTP response. In a request, it says which log the request's IDs, receipts
	// and offsets belong to. If that is another log, the causes of a publish are foreign, and other requests fail with
	// wrong_log.
	LogHeader = "Leat-Log"
	// CauseLogHeader is the message header that says which log the causes of a published message belong to.
	CauseLogHeader = domain.CauseLogHeader
	// ForeignCausesHeader is the message header that keeps causes of another log.
	ForeignCausesHeader = domain.ForeignCausesHeader
)

// LogIdentity says which log a broker serves.
type LogIdentity struct {
	ID   domain.LogID `json:"id" doc:"16 hexadecimal digits; every copy and restore of the database has the same ID"`
	Name string       `json:"name,omitempty" doc:"what an operator has called the log, such as production"`
	Copy bool         `json:"copy,omitempty" doc:"true: the database is a restored copy, and has not taken over from its original"`
}

// String describes the log for people, such as "production (3f9a1c07be52d846)".
func (l LogIdentity) String() string {
	text := string(l.ID)
	if l.Name != "" {
		text = fmt.Sprintf("%s (%s)", l.Name, l.ID)
	}
	if l.Copy {
		return "a copy of " + text
	}
	return text
}

// LogName is the body of a request that names the log.
type LogName struct {
	Name string `json:"name" maxLength:"255" doc:"such as production; empty: the log has no name"`
}
