package api

import (
	"encoding/json"
	"time"

	"leat/eventstore/domain"
)

// Status describes the broker and its database.
type Status struct {
	Version         string          `json:"version" doc:"version of the broker"`
	StartedAt       time.Time       `json:"startedAt" doc:"when the broker started"`
	Identity        LogIdentity     `json:"identity,omitzero" doc:"which log the database holds"`
	Tail            Tail            `json:"tail" doc:"how this broker learns of new messages in streams"`
	Brokers         []Broker        `json:"brokers" nullable:"false" doc:"all brokers of the database that are alive, this one included"`
	Open            bool            `json:"open" doc:"true: there are no users, so every client that reaches the broker may do everything"`
	DatabaseURL     string          `json:"databaseUrl,omitempty" doc:"URL of the database for psql, without the password"`
	Database        Database        `json:"database"`
	LastPosition    domain.Position `json:"lastPosition" doc:"last position that the log's sequence has given out"`
	SettledPosition domain.Position `json:"settledPosition" doc:"up to this position, every event is committed or rolled back; readers of the log stop here"`
	SettledHolder   *Holder         `json:"settledHolder,omitempty" doc:"oldest open transaction that has appended events; the settled position waits for its end"`
	PartitionedTo   domain.Position `json:"partitionedTo" doc:"the log has partitions for all positions below this one; the broker keeps it ahead of lastPosition"`
	Checkpoint      domain.Position `json:"checkpoint" doc:"position from which a rebuild would start; 0 if the queue views have no checkpoint"`
	CheckpointAt    *time.Time      `json:"checkpointAt,omitempty" doc:"when that checkpoint was written"`
	Disk            Disk            `json:"disk"`
	Archive         *Archive        `json:"archive,omitempty" doc:"archive that the brokers write continuously; absent if there is none"`
	Configuration   *Applied        `json:"configuration,omitempty" doc:"configuration that was applied last; absent if there was none"`
	ViewsAlive      bool            `json:"viewsAlive" doc:"false while the queue views are being rebuilt"`
	Rebuild         *Progress       `json:"rebuild,omitempty" doc:"progress of the rebuild, while viewsAlive is false"`
	Backfills       []Backfill      `json:"backfills,omitempty" nullable:"false" doc:"background work on the existing log that is behind; absent if there is none"`
	Restored        *Restored       `json:"restored,omitempty" doc:"when the broker last noticed that the database is another one than before: a restored dump, a copy, or an earlier state"`
	Copy            *Copy           `json:"copy,omitempty" doc:"which copy of the log this database is"`
	OpenCircuits    int64           `json:"openCircuits" doc:"routing keys of FIFO queues whose circuit is not closed"`
	Paused          []string        `json:"paused" nullable:"false" doc:"paused queues, and paused replication points as stream/point"`
	FullQueues      int64           `json:"fullQueues" doc:"queues that use at least 90 % of their limit"`
	Unplaced        int64           `json:"unplaced" doc:"messages that were published while the views were lost, and are not in their queues yet"`
	Horizon         *Holder         `json:"horizon,omitempty" doc:"session that holds back vacuum the longest; until it ends, vacuum cannot remove rows that were deleted since its start"`
	Projections     []Projection    `json:"projections" nullable:"false" doc:"projections, with their lag"`
	Tasks           []Task          `json:"tasks" nullable:"false" doc:"maintenance tasks of this broker, by name"`
	Sessions        []Sessions      `json:"sessions" nullable:"false" doc:"sessions of the database, by application name"`

	PausedSchedules []string `json:"pausedSchedules,omitempty" nullable:"false" doc:"the names of all paused schedules"`

	NightlyArchives []NightlyArchive `json:"nightlyArchives" nullable:"false" doc:"archives that leat archive has written more than once, for which retention and erasures wait"`
}

// Restored says when a broker detected that the database was restored or replaced.
type Restored struct {
	Position domain.Position `json:"position" doc:"position of the log.restored event; since then, streams have another epoch"`
	At       time.Time       `json:"at"`
}

// Copy tells a database apart from its restored dumps and branches, which have the same log.
type Copy struct {
	ID            string          `json:"id" doc:"a random id; a failover keeps it, and a restored dump or a branch gets a new one"`
	Position      domain.Position `json:"position,omitempty" doc:"position of the log.restored event with which this copy began; absent for an original"`
	NeedsTakeover bool            `json:"needsTakeover" doc:"true: the original may still be running, so this database writes neither to its mirrors' targets nor to its archives"`
	TakenOverAt   *time.Time      `json:"takenOverAt,omitempty" doc:"when an operator last declared that this database replaces its original"`
}

// Tail says how a broker learns of new messages in streams.
type Tail struct {
	Mode        string    `json:"mode" enum:"wal,notify" doc:"wal: the broker reads the write-ahead log; notify: it uses LISTEN, and looks into the log every second"`
	Since       time.Time `json:"since" doc:"when the broker changed to this mode"`
	Decoder     string    `json:"decoder" enum:"pgoutput,wal2json" doc:"logical decoding output plugin"`
	Reason      string    `json:"reason,omitempty" doc:"why the broker does not read the write-ahead log now"`
	Slot        string    `json:"slot,omitempty" doc:"name of the temporary replication slot, which ends with its connection"`
	ReceivedLSN string    `json:"receivedLSN,omitempty" doc:"the broker has read the write-ahead log up to here; the server need not keep the part before for this broker"`
	LagBytes    int64     `json:"lagBytes" doc:"bytes of the write-ahead log that the broker has not read yet; 0 without a slot"`
	Reconnects  int       `json:"reconnects" doc:"how often the broker has lost a slot since its start"`
}

// Broker is a broker that serves this database.
type Broker struct {
	ID    string    `json:"id" doc:"the host name and a random part; new at each start"`
	Since time.Time `json:"since"`
}

// Database is the PostgreSQL server behind the broker.
type Database struct {
	ServerVersion string    `json:"serverVersion"`
	Name          string    `json:"name"`
	StartedAt     time.Time `json:"startedAt" doc:"when the server started"`
	Now           time.Time `json:"now" doc:"time by the server's clock, which decides about leases, delays, expiry and ages"`
}

// Holder is a database session or prepared transaction that is blocking other work.
type Holder struct {
	PID         int        `json:"pid" doc:"0 for a prepared transaction"`
	User        string     `json:"user"`
	Application string     `json:"application" doc:"for a prepared transaction, its name"`
	Database    string     `json:"database"`
	State       string     `json:"state"`
	Since       *time.Time `json:"since,omitempty" doc:"when the transaction started; absent if the broker's role may not see it"`
}

// Task describes the last run of a maintenance task.
type Task struct {
	Name        string     `json:"name"`
	StartedAt   *time.Time `json:"startedAt,omitempty" doc:"when the last run began; absent before the end of the first run"`
	TookSeconds Seconds    `json:"tookSeconds"`
	Error       string     `json:"error,omitempty" doc:"why the last run failed; absent if it did not"`
	Failed      int        `json:"failed" doc:"runs that have failed since the last success"`
	SucceededAt time.Time  `json:"succeededAt" doc:"end of the last run without an error; before that, when the broker began with the task"`
}

// Sessions counts the sessions of an application.
type Sessions struct {
	Application string `json:"application"`
	Count       int    `json:"count"`
}

// Progress is the progress of a rebuild of the queue views, in events of the log.
type Progress struct {
	Done  int64 `json:"done"`
	Total int64 `json:"total" doc:"an estimate"`
}

// Backfill is background work that derives something from the existing log, such as an index. Queries give the same
// results before it has finished, but may take longer.
type Backfill struct {
	Name  string `json:"name"`
	Done  int64  `json:"done" doc:"positions of the log that it has covered"`
	Total int64  `json:"total" doc:"positions of the log that it has to cover"`
}

// VerifyResult is the result of the comparison of the queue views with the log.
type VerifyResult struct {
	Equal       bool         `json:"equal"`
	Differences []Difference `json:"differences" nullable:"false"`

	Missing [][2]domain.Position `json:"missing,omitempty" nullable:"false" doc:"first and last positions of the gaps of the log. A gap that a restore has skipped is no difference"`
}

// Difference is a message that is not the same in a view and in the log. If one of them does not
// have the message, its field is missing.
type Difference struct {
	ChannelID domain.ChannelID `json:"channelId"`
	MessageID domain.MessageID `json:"messageId"`
	View      json.RawMessage  `json:"view,omitempty" doc:"the message in the view"`
	Log       json.RawMessage  `json:"log,omitempty" doc:"the message by the log"`
}

// RebuildResult is the response to a rebuild of the queue views.
type RebuildResult struct {
	Messages    int64   `json:"messages" doc:"number of messages in the queue views"`
	TookSeconds Seconds `json:"tookSeconds"`
}

// Readiness is the response of the health routes.
type Readiness struct {
	Status string  `json:"status" enum:"ok,unavailable"`
	Checks []Check `json:"checks,omitempty" nullable:"false" doc:"with ?verbose, or if a check fails"`
}

// Check is the result of one check.
type Check struct {
	Name   string `json:"name"`
	OK     bool   `json:"ok"`
	Detail string `json:"detail,omitempty"`
	Mend   string `json:"mend,omitempty" doc:"SQL, or a command of leat, that fixes the problem"`
	Alert  string `json:"alert,omitempty" doc:"the alert rule that has found the problem; if ok is true, the problem is a notice"`
}

// Examination is the result of the diagnostic checks on a database.
type Examination struct {
	OK     bool    `json:"ok" doc:"true: nothing is wrong"`
	Checks []Check `json:"checks" nullable:"false" doc:"one for each thing that is wrong, and one for each thing where nothing is wrong"`
}

// Archive is the state of continuous archiving.
type Archive struct {
	Location        string          `json:"location" doc:"a directory, or s3://bucket/prefix"`
	To              domain.Position `json:"to" doc:"the archive has the log up to this position, and retention drops nothing after it"`
	Files           int             `json:"files" doc:"files of events in the archive"`
	LagSeconds      Seconds         `json:"lagSeconds" doc:"age of the oldest event that the archive lacks; 0 if it lacks none"`
	IntervalSeconds Seconds         `json:"intervalSeconds" doc:"how long an event normally waits for the archive at most"`
	PendingErasures int             `json:"pendingErasures" doc:"erasures that have yet to reach the archive"`
	LastErasureEnd  domain.Position `json:"lastErasureEnd,omitempty" doc:"the greatest end of those erasures; one with a greater end is complete"`
	Failure         string          `json:"failure,omitempty" doc:"why the last run has failed"`
	NeedsTakeover   bool            `json:"needsTakeover,omitempty" doc:"true: the database is a copy, and does not write to the archive until it takes it over"`
	DamagedFiles    int             `json:"damagedFiles,omitempty" doc:"files that are missing or damaged, and have not been repaired"`
}
