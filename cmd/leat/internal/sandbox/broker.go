package sandbox

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"leat/api"
	"leat/api/client"
	httpapi "leat/api/http"
	"leat/api/server"
	"leat/eventstore/domain"
)

// broker is the broker of one test.
type broker struct {
	*client.Client
	skippedMessages *skippedMessages
	databaseURL     string
}

// brokerURLs holds the URLs of a test's broker.
type brokerURLs struct {
	URL         string `json:"url"`
	DatabaseURL string `json:"databaseUrl"`
	ControlURL  string `json:"controlUrl"`
	// That URL has a password, and every user of the machine can ask for a broker. Only the sandbox's own can read the file.
	ApplicationURLFile string `json:"applicationUrlFile"`
}

// serveBroker runs a broker on a new database for as long as the request lasts.
func (s *sandbox) serveBroker(w http.ResponseWriter, r *http.Request, configuration []byte) error {
	ctx := r.Context()
	name := "sandbox_" + strconv.FormatInt(s.lastBrokerID.Add(1), 10)
	if err := s.createDatabase(ctx, name, templateDatabase); err != nil {
		return fmt.Errorf("create a database: %w", err)
	}
	defer s.dropDatabase(context.WithoutCancel(ctx), name)
	urlFile := filepath.Join(s.postgres.DataDir(), name+".url")
	if err := os.WriteFile(urlFile, []byte(withDatabase(s.application, name)), 0o600); err != nil {
		return err
	}
	defer os.Remove(urlFile)
	address, stop, err := s.startBroker(ctx, name)
	if err != nil {
		return fmt.Errorf("start a broker: %w", err)
	}
	defer stop()
	leat, err := client.New(address, client.Options{Client: "sandbox"})
	if err != nil {
		return err
	}
	defer leat.Close()
	b := broker{leat, &skippedMessages{}, s.databaseURL(name)}
	if err := b.configure(ctx, configuration); err != nil {
		return fmt.Errorf("apply the configuration: %w", err)
	}
	s.brokers.Store(name, b)
	defer s.brokers.Delete(name)
	w.Header().Set("Content-Type", "application/x-ndjson")
	w.WriteHeader(http.StatusCreated)
	if writeJSONLine(w, brokerURLs{address, s.databaseURL(name), s.url + "/brokers/" + name, urlFile}) == nil && http.NewResponseController(w).Flush() == nil {
		b.releaseHeldLoop(ctx, s.Logger)
	}
	return nil
}

// dropDatabase also ends the sessions that the test has left open.
func (s *sandbox) dropDatabase(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if _, err := s.adminPool.Exec(ctx, "drop database "+name+" with (force)"); err != nil {
		s.Logger.Warn("drop the database of a test", "database", name, "error", err)
	}
}

// startBroker runs a broker, and returns when it serves.
func (s *sandbox) startBroker(ctx context.Context, database string) (url string, stop func(), err error) {
	listener, err := listen(ctx, 0)
	if err != nil {
		return "", nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	serving := make(chan struct{})
	ended := make(chan error, 1)
	go func() {
		ended <- server.Run(ctx, server.Config{
			Listener: listener, Logger: s.Logger.With("database", database), Version: s.Version, Serving: func() { close(serving) },
			// Keep the pool small: each database session plans Leat's SQL functions anew, which slows down a
			// short-lived broker.
			DatabaseURL: s.databaseURL(database) + "&pool_max_conns=8",
			Tail:        server.TailNotify, // use NOTIFY: reading the WAL would decode the changes of all tests' databases
		})
	}()
	select {
	case <-serving:
		return "http://" + listener.Addr().String(), func() {
			cancel()
			if err := <-ended; err != nil {
				s.Logger.Warn("the broker of a test failed", "database", database, "error", err)
			}
		}, nil
	case err := <-ended:
		defer cancel()
		if err == nil {
			err = ctx.Err()
		}
		return "", nil, err
	}
}

// configure applies an application's configuration file, without the parts that belong to its deployment: users would lock
// the test out, mirrors would send its messages to real systems, and relays need tables that do not exist yet.
func (b broker) configure(ctx context.Context, file []byte) error {
	if len(file) == 0 {
		return nil
	}
	// Send an invalid file unchanged, so that the broker reports its errors with the original line numbers.
	if c, invalid := httpapi.ParseConfiguration(file); invalid == nil && (c.Users != nil || c.Mirrors != nil || c.Relays != nil) {
		c.Users = nil
		c.Mirrors = nil
		c.Relays = map[string]api.RelaySpec{} // keep Relays non-nil, because a file without any section is rejected
		for _, vhost := range c.VHosts {
			clear(vhost.Permissions) // permissions refer to the removed users
		}
		var err error
		if file, err = api.Marshal(c); err != nil {
			return err
		}
	}
	_, err := b.ApplyConfiguration(ctx, file, client.ConfigurationOptions{})
	return err
}

// actionRequest is the request body shared by all actions on a test's broker. Each action uses only the fields that it needs.
type actionRequest struct {
	Channel   string            `json:"channel"`
	Point     string            `json:"point"`
	MessageID domain.MessageID  `json:"messageId"`
	Timeout   float64           `json:"timeout"` // in seconds
	By        api.Duration      `json:"by"`
	Expected  []expectedMessage `json:"expected"`

	WithoutCancelled bool `json:"withoutCancelled"`
}

// actionResponse is the response body shared by all actions on a test's broker.
type actionResponse struct {
	Skipped  int               `json:"skipped"`
	Messages []receivedMessage `json:"messages"`
}

func (s *sandbox) handleAction(w http.ResponseWriter, r *http.Request, body []byte) (err error) {
	found, _ := s.brokers.Load(r.PathValue("name"))
	b, ok := found.(broker)
	if !ok {
		return fmt.Errorf("the broker %s is gone: its test has ended", r.PathValue("name"))
	}
	var c actionRequest
	if err := json.Unmarshal(body, &c); err != nil {
		return fmt.Errorf("read the command: %w", err)
	}
	ctx := r.Context()
	timeout := time.Duration(c.Timeout * float64(time.Second))
	done := actionResponse{Messages: []receivedMessage{}}
	switch action := r.PathValue("action"); action {
	case "drain":
		err = b.awaitQueueDrained(ctx, c.Channel, timeout)
	case "drain-point":
		err = b.awaitPointCaughtUp(ctx, c.Channel, c.Point, timeout)
	case "wait":
		err = b.awaitFlow(ctx, c.MessageID, timeout)
	case "skip-delays":
		done.Skipped, err = b.advanceTime(ctx, math.MaxInt64)
	case "skip-time":
		done.Skipped, err = b.advanceTime(ctx, time.Duration(c.By))
	case "published":
		done.Messages, err = b.receivedMessages(ctx, c.Channel)
	case "assert", "assert-messages":
		err = b.assertReceived(ctx, c.Channel, c.Expected, c.WithoutCancelled)
	default:
		err = fmt.Errorf("leat %s has no action %q: use a program that is as new as the client", s.Version, action)
	}
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", api.ContentJSON)
	return writeJSONLine(w, done)
}
