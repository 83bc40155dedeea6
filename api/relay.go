package api

import "time"

// Relay moves rows from a table of Watermill's SQL publisher to a channel, each exactly once.
type Relay struct {
	Relay      string     `json:"relay"`
	Table      string     `json:"table" doc:"name of the table with its schema, quoted if necessary"`
	Channel    string     `json:"channel"`
	Key        string     `json:"key,omitempty"`
	Delete     bool       `json:"delete"`
	Every      Duration   `json:"every"`
	Moved      int64      `json:"moved" doc:"number of rows that were moved since the relay was declared"`
	MovedAt    *time.Time `json:"movedAt,omitempty" doc:"when the relay last moved a row"`
	Lag        int64      `json:"lag" doc:"number of rows that wait; 10000 also stands for all higher numbers"`
	RestoredAt *time.Time `json:"restoredAt,omitempty" doc:"when the relay found its table restored into another cluster, or created again, and had to recover its offset in the table"`
	Failure    string     `json:"failure,omitempty" doc:"why the relay has stopped; it retries automatically"`
	FailedAt   *time.Time `json:"failedAt,omitempty"`
	DeclaredAt time.Time  `json:"declaredAt"`
}

// RelayList lists all relays by name.
type RelayList struct {
	Relays []Relay `json:"relays" nullable:"false"`
}

// RelaySkip names the row that a relay has to skip.
type RelaySkip struct {
	Offset int64 `json:"offset" doc:"offset of the next row"`
}
