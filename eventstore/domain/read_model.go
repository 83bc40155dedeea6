package domain

// StoredOffset is a row of a read model's table of offsets. Each partition n has two: the row n names its last applied message,
// and the row -1-n records the broker's last check.
type StoredOffset struct {
	Partition int       `json:"partition" doc:"a partition n, or -1-n for the record of its last check"`
	Offset    Offset    `json:"offset" doc:"offset of the last message that was applied or checked; -1 if there is none"`
	MessageID MessageID `json:"messageId" doc:"id of the last applied message; in the record of a check, the number of partitions; 0 if there is none"`
}

// AlignRequest describes a read model that stores its own offsets.
type AlignRequest struct {
	Offsets    []StoredOffset `json:"offsets,omitempty" nullable:"false" doc:"all rows that the read model has for this point"`
	Locked     []int          `json:"locked,omitempty" nullable:"false" doc:"the rows that the caller locked before it read them"`
	Next       []StoredOffset `json:"next,omitempty" nullable:"false" doc:"the first message of each partition in the batch that the caller is about to apply"`
	Generation Position       `json:"generation,omitempty" doc:"generation of the point in which that batch was delivered"`
}

// Alignment tells a projector how to continue. If it is empty, the read model has every message that the replication
// point has committed.
type Alignment struct {
	Store    []StoredOffset `json:"store,omitempty" nullable:"false" doc:"new values for locked rows"`
	Lock     []int          `json:"lock,omitempty" nullable:"false" doc:"the check is unfinished: commit, lock these rows, and repeat the request"`
	Discard  bool           `json:"discard,omitempty" doc:"true: do not apply the batch, because the point has moved since its delivery"`
	Warning  string         `json:"warning,omitempty" doc:"why the broker has moved the point, for the projector's log"`
	Mismatch string         `json:"mismatch,omitempty" doc:"why the projector has to end"`
}
