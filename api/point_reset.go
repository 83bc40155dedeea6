package api

import "leat/eventstore/domain"

// ResetPlan says what a reset would mean for the readers of a point. It counts only the messages that pass the point's filter.
type ResetPlan struct {
	Next     domain.Offset   `json:"next" doc:"where the point would be; for a group, the lowest offset of its partitions"`
	Again    int64           `json:"again" doc:"messages that the readers would get once more"`
	Missed   int64           `json:"missed" doc:"messages that they would never get, apart from those that are lost already"`
	Exact    bool            `json:"exact" doc:"false: a point with a filter or partitions would move by more than 10,000 offsets, so again and missed are upper bounds"`
	Messages []StreamMessage `json:"messages" nullable:"false" doc:"the first five messages that they would get, as far as these are within 1,000 offsets of next"`
}
