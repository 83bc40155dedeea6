package leattest

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"leat/api"
)

const installAdvice = "Install leat (docs/operations/install.md in its repository) into the PATH, set LEAT_PROGRAM to its path, " +
	"or set LEAT_SANDBOX_URL to the URL that a running leat sandbox has printed"

// startSandboxOnce starts the sandbox of this test binary, and returns its URL. The sandbox stops when this process ends and
// thereby closes its stdin.
var startSandboxOnce = sync.OnceValues(func() (string, error) {
	program, err := exec.LookPath(cmp.Or(os.Getenv("LEAT_PROGRAM"), "leat"))
	if err == nil {
		program, err = filepath.Abs(program)
	}
	if err != nil {
		return "", fmt.Errorf("%w. %s", err, installAdvice)
	}
	var log bytes.Buffer // capture stderr: go test would wait for a child that inherited its output
	cmd := exec.CommandContext(context.Background(), program, "sandbox", "--attached")
	cmd.Dir = os.TempDir()
	cmd.Stderr = &log
	if _, err := cmd.StdinPipe(); err != nil {
		return "", err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := cmd.Start(); err != nil {
		return "", fmt.Errorf("%w. %s", err, installAdvice)
	}
	url, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		err = cmp.Or(cmd.Wait(), err)
		return "", fmt.Errorf("%s sandbox did not start (%w): %s", program, err, &log)
	}
	go func() { _ = cmd.Wait() }() // also keeps the garbage collector from closing the pipes
	return strings.TrimSpace(url), nil
})

// brokerURLs holds the URLs of the broker that the sandbox created for a test.
type brokerURLs struct{ URL, DatabaseURL, ControlURL, ApplicationURLFile string }

// requestBroker gets a broker, which the sandbox deletes when ctx ends.
func requestBroker(ctx context.Context, configuration []byte) (l brokerURLs, err error) {
	url := strings.TrimSuffix(os.Getenv("LEAT_SANDBOX_URL"), "/")
	if url == "" {
		if url, err = startSandboxOnce(); err != nil {
			return l, err
		}
	}
	body, err := post(ctx, url+"/brokers", configuration)
	if err != nil {
		return l, err
	}
	context.AfterFunc(ctx, func() { _ = body.Close() })
	err = json.NewDecoder(body).Decode(&l)
	return l, err
}

// post calls the sandbox, and returns the body of a successful response.
func post(ctx context.Context, url string, body []byte) (io.ReadCloser, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body)) //nolint:gosec // the URL is the developer's own setting, not a remote caller's input
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request) //nolint:gosec // the same URL
	if err != nil {
		return nil, fmt.Errorf("call the sandbox: %w", err)
	}
	if response.StatusCode < http.StatusMultipleChoices {
		return response.Body, nil
	}
	defer response.Body.Close()
	var p api.Problem
	if json.NewDecoder(response.Body).Decode(&p) == nil && p.Code == "test_failed" {
		return nil, errors.New(p.Detail)
	}
	return nil, fmt.Errorf("%s is not a leat sandbox (%s), and tests never use an ordinary broker. %s", request.URL.Host, response.Status, installAdvice)
}
