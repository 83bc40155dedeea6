package api

import "leat/eventstore/domain"

// PointKeysPage has messages from which the rows of a key in a read model are rebuilt.
type PointKeysPage struct {
	Log domain.LogID `json:"-"` // the client fills it in from the response's header

	domain.KeyRebuild
	Messages []StreamMessage `json:"messages" nullable:"false" doc:"in the order of the stream, without erased ones and those that the point's filter omits"`
}
