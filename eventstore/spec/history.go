package spec

import (
	"time"

	"leat/eventstore/domain"
)

// ActionApply is the action of a Revision that records an applied configuration.
const ActionApply = "apply"

// Revision is a change of the catalog, as the log records it.
type Revision struct {
	Position domain.Position `json:"position" doc:"of its event"`
	At       time.Time       `json:"at"`
	Actor    string          `json:"actor,omitempty"`
	Action   string          `json:"action" enum:"create,change,delete,apply" doc:"apply follows the changes that a configuration made"`
	Kind     string          `json:"kind" enum:"channel,link,relay,mirror,schedule,user,vhost,token,config"`
	Name     string          `json:"name" doc:"of a link: its channels and its match; of a configuration: the start of its digest"`
	Settings []SettingChange `json:"settings,omitempty" nullable:"false" doc:"settings that changed; from is absent for a new object, and if the log no longer has the previous state"`
}

// RevisionPage is a page of the catalog's history, newest first.
type RevisionPage struct {
	Revisions  []Revision `json:"revisions" nullable:"false"`
	NextCursor string     `json:"nextCursor,omitempty" doc:"absent on the last page"`
}
