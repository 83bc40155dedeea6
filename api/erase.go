package api

import (
	"encoding/json"

	"leat/eventstore/domain"
)

// EraseRequest erases messages permanently. It selects them either by messageIds, or by routingKey and headers.
type EraseRequest struct {
	MessageIDs []domain.MessageID `json:"messageIds,omitempty" maxItems:"1000" doc:"ids of messages, or of copies of them"`
	Channel    string             `json:"channel,omitempty" maxLength:"255" doc:"only messages that were published or copied to this channel, which may be deleted; default: all channels"`
	RoutingKey *string            `json:"routingKey,omitempty" maxLength:"255" doc:"only messages with this routing key, which must not be empty"`
	WithoutKey bool               `json:"withoutKey,omitempty" doc:"instead of routingKey: only messages that have no routing key"`
	Headers    json.RawMessage    `json:"headers,omitempty" doc:"a JSON object: only messages that have these headers with these values, which must not be empty; a number or a boolean also matches its string"`
	Reason     string             `json:"reason,omitempty" maxLength:"1024" doc:"why the messages are erased; the log keeps it, without the values that select the messages"`
	DryRun     bool               `json:"dryRun,omitempty" doc:"whether to count the messages only, and change nothing"`
	From       domain.Position    `json:"from,omitempty" doc:"next of an interrupted request; default: the beginning of the log"`

	WithEffects bool `json:"withEffects,omitempty" doc:"whether to erase the messages that the selected ones have caused too, directly or not"`

	Archived []ArchivedMessage `json:"archived,omitempty" doc:"what leat erase --archive has found in an archive for the same request; they are erased or counted with the others"`
	Residues []Residue         `json:"residues,omitempty" doc:"instead of a selection, from leat erase --archive: what erased messages that only an archive has may have left in the log"`
}

// Residue is a link from a message that retention has dropped to state that the log may still have.
type Residue struct {
	Kind    string `json:"kind" enum:"key,offset,producer,seq,schedule"`
	Channel string `json:"channel"`
	Name    string `json:"name,omitempty" doc:"the routing key, producer id, Stream-Seq value or schedule"`
	Number  int64  `json:"number,omitempty" doc:"the offset, or the id of the message that the schedule has published"`
}

// ArchivedMessage is a published message that an archive has, and that the log may have dropped.
type ArchivedMessage struct {
	MessageID domain.MessageID `json:"messageId"`
	Channel   string           `json:"channel,omitempty" doc:"of an effect"`
	Effect    bool             `json:"effect,omitempty" doc:"whether the selected messages have caused it, so that it is erased only with withEffects"`
}

// Erasure is the result of an EraseRequest, or its progress.
type Erasure struct {
	Messages  int64           `json:"messages" doc:"published messages whose payloads and headers are gone; for a dry run, messages that would be erased"`
	Snapshots int64           `json:"snapshots,omitempty" doc:"how many of these messages are snapshots of entities that contain others; absent until it has finished"`
	Archived  int64           `json:"archived,omitempty" doc:"further messages that only an archive has: those of the request, or else those of the continuous archive"`
	Purged    int64           `json:"purged" doc:"messages that were removed from queues, copies included"`
	Next      domain.Position `json:"next" doc:"messages before this position of the log are done"`
	End       domain.Position `json:"end" doc:"last position of the log when the request came; later messages stay"`
	Finished  bool            `json:"finished" doc:"false: the request still runs; true says nothing of pendingArchives"`
	Remains   *Remains        `json:"remains,omitempty" doc:"what the erasure could not reach, or a dry run could not count; absent until it has finished"`
	Effects   *ErasureEffects `json:"effects,omitempty" doc:"of a dry run, or with withEffects: the messages that the selected ones have caused; absent until it has finished, and if there are none"`

	PendingArchives []PendingArchive `json:"pendingArchives,omitempty" nullable:"false" doc:"nightly archives with events that the log has dropped: the erasure is unfinished until the next leat archive of each, and their messages are not counted"`
}

// ErasureEffects are the messages caused, directly or indirectly, by those selected for erasure. Already erased ones
// are excluded.
type ErasureEffects struct {
	Count    int64           `json:"count" doc:"with withEffects, they are among the messages of the erasure, or its archived ones"`
	Messages []ErasureEffect `json:"messages" nullable:"false" doc:"the first 1000"`
	Complete bool            `json:"complete" doc:"false: there may be more, because a dry run without withEffects stops at about 10,000, the projection causes is far behind, or the archive could not be searched"`
}

// ErasureEffect is a published message caused by one that is selected for erasure.
type ErasureEffect struct {
	MessageID domain.MessageID `json:"messageId"`
	Channel   string           `json:"channel"`
}

// Remains lists what an erasure could not reach.
type Remains struct {
	Places []Remnant `json:"places" nullable:"false"`
}

// Remnant is a place that may still have erased data.
type Remnant struct {
	Kind   string `json:"kind" enum:"seal,schedule,declaration,mirror,relay,outbox,point,statistics,archive,backup"`
	Name   string `json:"name,omitempty" doc:"of the schedule, declaration, mirror, relay, outbox, or continuous or nightly archive; of a point: stream/point; of a seal: the field that it keeps"`
	Detail string `json:"detail" doc:"what is there, and what to do about it"`
}
