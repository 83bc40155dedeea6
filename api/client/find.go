package client

import (
	"context"
	"net/http"

	"leat/api"
)

// Find searches the log for messages, from the newest to the oldest. If progress is not nil, Find calls it
// after each part of the log, with the messages of this part. The result has all messages.
func (c *Client) Find(ctx context.Context, r api.FindRequest, progress func(api.Found)) (api.Found, error) {
	var all []api.StoredMessage
	found, err := callWithProgress(ctx, c, request{method: http.MethodPost, path: []string{"v1", "find"}, body: r}, func(f api.Found) {
		all = append(all, f.Messages...)
		if progress != nil {
			progress(f)
		}
	})
	found.Messages = all
	return found, err
}
