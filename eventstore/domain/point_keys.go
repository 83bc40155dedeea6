package domain

// KeyRefusal says why the rows of a key in a read model cannot be rebuilt.
type KeyRefusal string

// The reasons for which a key is refused.
const (
	KeyParked  KeyRefusal = "parked"  // the point's parking queue has a message of the key
	KeyTrimmed KeyRefusal = "trimmed" // retention may have removed messages of the key
)

// PointKeysRequest asks for the messages from which the rows of a key are rebuilt.
type PointKeysRequest struct {
	Key     string   `json:"key,omitempty" doc:"the routing key that is being rebuilt"`
	Others  []string `json:"others,omitempty" nullable:"false" doc:"streams without versions: more keys whose messages the page includes"`
	AllKeys bool     `json:"allKeys,omitempty" doc:"streams without versions: the page includes the messages of all keys"`
	Cursor  string   `json:"cursor,omitempty" doc:"from the last response; default: the beginning of the stream"`

	Offsets  []StoredOffset `json:"offsets,omitempty" nullable:"false" doc:"all rows that the read model has for this point, read under the lock on the key's partition"`
	Buffered []Offset       `json:"buffered,omitempty" nullable:"false" doc:"offsets of the key's messages from earlier pages, to learn which of them are erased now"`

	ParkedFrom *Offset `json:"parkedFrom,omitempty" doc:"after the commit: the value in the last response before the lock. The response then only answers repeat"`
}

// KeyRebuild is the response to a PointKeysRequest, apart from its messages.
type KeyRebuild struct {
	Epoch  Position `json:"epoch"`
	Cursor string   `json:"cursor" doc:"where the next page begins"`
	More   bool     `json:"more,omitempty" doc:"true: the pages have not reached below yet"`

	Partition int      `json:"partition" doc:"the row of the stored offsets to lock for the key. If another one was locked, begin the transaction again"`
	Below     Offset   `json:"below" doc:"with offsets: the key's messages below this offset belong in the read model, and the projector will apply the others; without: the end of the stream"`
	Erased    []Offset `json:"erased,omitempty" nullable:"false" doc:"those of buffered that must not be applied"`

	Refusal  KeyRefusal `json:"refusal,omitempty" enum:"parked,trimmed" doc:"why the key's rows have to stay as they are: the parking queue has a message of the key, or retention may have removed one"`
	Mismatch string     `json:"mismatch,omitempty" doc:"why no key can be rebuilt with these offsets"`

	ParkedFrom *Offset `json:"parkedFrom,omitempty" doc:"only if the point has a parking queue: the lowest offset at which it can still park a message of the key"`
	Repeat     bool    `json:"repeat,omitempty" doc:"true: a message of the key was parked from parkedFrom on. Its repair may have overlapped the transaction, so rebuild the key again"`
}
