package client_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"leat/api"
	"leat/api/client"
	"leat/api/internal/exampletest"
)

// With Replace and a KeyConcurrency of 1, a key runs one job at a time. All edits that arrive meanwhile lead to one more job.
func ExampleClient_Replace_oneJobPerKey() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "previews", api.ChannelSpec{Policy: api.PolicyPatch{KeyConcurrency: new(1)}})
	check(err)

	edit := func(revision int) {
		job, err := client.NewMessage("doc-7", revision)
		check(err)
		_, err = leat.Replace(ctx, "previews", job)
		check(err)
	}
	poll := func() []api.Delivery {
		jobs, err := leat.Poll(ctx, "previews", api.PollRequest{})
		check(err)
		for _, job := range jobs {
			fmt.Println("rendering revision", string(job.Payload))
		}
		return jobs
	}

	edit(1)
	edit(2)
	running := poll()
	edit(3)
	edit(4)
	fmt.Println("another worker gets", len(poll()), "jobs")
	_, err = leat.Ack(ctx, "previews", running[0].Receipt)
	check(err)
	poll()
	// Output:
	// rendering revision 2
	// another worker gets 0 jobs
	// rendering revision 4
}

// Replace with a rounded DeliverAt throttles: the edits of each minute lead to one job, at the end of that minute.
func ExampleClient_Replace_throttle() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "digests", api.ChannelSpec{})
	check(err)

	edit := func(now time.Time, revision int) {
		due := now.Truncate(time.Minute).Add(time.Minute)
		// Each minute has its own key, so that an edit cannot replace the job that has just become due.
		job, err := client.NewMessage(fmt.Sprint("doc-7@", due.Unix()), revision)
		check(err)
		job.DeliverAt = &due
		_, err = leat.Replace(ctx, "digests", job)
		check(err)
	}
	start := time.Now().Add(time.Hour).Truncate(time.Minute) // a real program passes time.Now() to edit
	edit(start.Add(10*time.Second), 1)
	edit(start.Add(59*time.Second), 2)
	edit(start.Add(60*time.Second), 3)
	edit(start.Add(90*time.Second), 4)

	waiting, err := leat.Messages(ctx, "digests", client.MessagesFilter{})
	check(err)
	for _, job := range waiting.Messages {
		fmt.Printf("revision %s is due after %v\n", job.Payload, job.DueAt.Sub(start))
	}
	// Output:
	// revision 2 is due after 1m0s
	// revision 4 is due after 2m0s
}

// A long job publishes its cursor to a versioned stream, under its message ID. A retry continues at the last cursor.
func ExampleClient_ReadKey_cursors() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "imports", api.ChannelSpec{})
	check(err)
	_, err = leat.DeclareChannel(ctx, "import-cursors", api.ChannelSpec{Kind: "stream", Policy: api.PolicyPatch{
		Versioned: new(true),
		Retention: api.RetentionPatch{Age: new(api.Duration(7 * 24 * time.Hour))},
	}})
	check(err)
	_, err = leat.PublishValue(ctx, "imports", "", "customers.csv")
	check(err)

	loadCursor := func(ctx context.Context, key string) (done int, err error) {
		last, err := leat.ReadKey(ctx, "import-cursors", key, client.KeyFilter{Backwards: true, Limit: 1})
		if err != nil || len(last.Messages) == 0 { // a new job has no cursor, and retention may have removed an old one
			return 0, err
		}
		err = client.Decode(last.Messages[0].Content, &done)
		return done, err
	}
	importPage := func(attempt, page int) error {
		if (attempt == 1 && page == 4) || (attempt == 2 && page == 5) {
			return client.RetryAfter(0, errors.New("connection lost"))
		}
		fmt.Printf("attempt %d: page %d\n", attempt, page)
		return nil
	}
	importFile := func(ctx context.Context, job api.Delivery) error {
		key := job.MessageID.String()
		done, err := loadCursor(ctx, key)
		if err != nil {
			return err
		}
		for page := done + 1; page <= 5; page++ {
			if err := importPage(job.Attempt, page); err != nil {
				return err
			}
			if page%2 != 0 { // a real job saves its cursor every few seconds
				continue
			}
			if _, err := leat.PublishValue(ctx, "import-cursors", key, page); err != nil {
				return err
			}
		}
		return client.ErrStop // a real worker returns nil
	}
	check(leat.Consume(ctx, "imports", client.ConsumeConfig{}, importFile))
	// Output:
	// attempt 1: page 1
	// attempt 1: page 2
	// attempt 1: page 3
	// attempt 2: page 3
	// attempt 2: page 4
	// attempt 3: page 5
}

// With a high KeyConcurrency, tenants take turns, and one tenant can use all workers that the others do not need.
func ExampleClient_Poll_tenantsTakeTurns() {
	leat := exampletest.Client()
	ctx := context.Background()
	_, err := leat.DeclareChannel(ctx, "reports", api.ChannelSpec{Policy: api.PolicyPatch{KeyConcurrency: new(10_000)}})
	check(err)
	for report, tenant := range []string{"big", "big", "big", "big", "small", "small"} {
		_, err := leat.PublishValue(ctx, "reports", tenant, report)
		check(err)
	}

	var running []string
	for range 6 { // six workers take one job each
		jobs, err := leat.Poll(ctx, "reports", api.PollRequest{Max: 1})
		check(err)
		running = append(running, jobs[0].RoutingKey)
	}
	fmt.Println(running)
	// Output: [big small big small big big]
}
