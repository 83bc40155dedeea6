package spec

// Omission is something that a query has left out of its result, although the request asks for it.
type Omission struct {
	Reason    string `json:"reason" doc:"retention, period (the default one), archive (it cannot be read), limit, gap, rights or unsupported; later releases may add others"`
	Detail    string `json:"detail" doc:"what is left out, and how to get it, in words"`
	Parameter string `json:"parameter,omitempty" doc:"the parameter with which another request gets the rest, such as since; absent if there is none"`
}
