package cli

import (
	"time"

	"leat/api"
)

// reconcilePatience is how long a reconciliation waits for the transactions that were open when it began.
const reconcilePatience = 30 * time.Second

// reconcilePage reads a page of a reconciliation. The first one fixes the moment as of which all are judged, and an open
// transaction holds that moment back. A busy broker may always have one, so the answer counts as cut only if it does not
// get as far as the command's start.
func (c *call) reconcilePage(request api.ReconcileRequest) (api.Reconciliation, error) {
	page, err := c.broker.Reconcile(c.ctx(), request)
	if err != nil || request.Cursor != "" || page.Behind == "" {
		return page, err
	}
	began, err := c.databaseNow()
	if err != nil {
		return page, err
	}
	defer showSpinner("waiting for open transactions")()
	for deadline := time.Now().Add(reconcilePatience); page.Behind == "transaction" && page.AsOf.Before(began) && time.Now().Before(deadline); {
		if page, err = c.broker.Reconcile(c.ctx(), request); err != nil { // the broker waits for a second
			return page, err
		}
	}
	if page.Behind == "projection" || page.Behind != "" && page.AsOf.Before(began) {
		c.completeness.add(cutByBroker)
	}
	return page, nil
}
