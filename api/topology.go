package api

// Topology is part of the channel graph, whose edges are links and dead-letter forwarding.
type Topology struct {
	Channels []Channel      `json:"channels" nullable:"false"`
	Edges    []Edge         `json:"edges" nullable:"false" doc:"all edges between these channels"`
	Hidden   map[string]int `json:"hidden" doc:"by the name of a channel, the number of its edges to channels that are left out"`
	Total    int            `json:"total" doc:"number of channels in the whole graph; a channel without an edge is not in it"`
	Complete bool           `json:"complete" doc:"false: the limit has cut the selection short"`
}

// Edge stands for all links from one channel to another, or for the forwarding of dead letters.
type Edge struct {
	Source  string  `json:"source"`
	Target  string  `json:"target"`
	Links   int64   `json:"links" doc:"number of links; 0: the edge forwards dead letters"`
	Match   string  `json:"match,omitempty" enum:"all,exact,topic,headers,unmatched" doc:"type of the first link's match"`
	Pattern *string `json:"pattern,omitempty" doc:"pattern of the first link's match"`
	Enabled bool    `json:"enabled" doc:"false: all of the links are disabled"`
}
