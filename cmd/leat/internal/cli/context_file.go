package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"leat/eventstore/literal"
	"leat/eventstore/safefile"
)

// contextFileVariable overrides the path of the contexts file, which is normally in the user's configuration directory.
const contextFileVariable = variablePrefix + "CONTEXT_FILE"

// savedContext says where a broker is, and how to log in to it.
type savedContext struct {
	URL        string `json:"url"`
	Client     string `json:"client,omitempty"`
	Token      string `json:"token,omitempty"`
	TokenFile  string `json:"tokenFile,omitempty"`
	CAFile     string `json:"caFile,omitempty"`
	ClientCert string `json:"clientCert,omitempty"`
	ClientKey  string `json:"clientKey,omitempty"`
}

// contextFile has the contexts of a user.
type contextFile struct {
	Current  string                  `json:"current,omitempty"`
	Contexts map[string]savedContext `json:"contexts"`
}

// contextPath returns "" for a user without a home directory.
func contextPath() string {
	if path := os.Getenv(contextFileVariable); path != "" {
		return path
	}
	dir, err := os.UserConfigDir()
	if err != nil {
		return ""
	}
	return filepath.Join(dir, "leat", "contexts.json")
}

// readContexts reads the file. There are no contexts if it cannot be found, as for a service whose HOME is that of another user.
func readContexts(path string) (contextFile, error) {
	f := contextFile{Contexts: map[string]savedContext{}}
	info, missing := os.Stat(path)
	if missing != nil {
		return f, nil //nolint:nilerr // see above
	}
	data, err := literal.ReadFile(path)
	if err != nil {
		return f, fmt.Errorf("read the contexts: %w", err)
	}
	if strings.TrimSpace(string(data)) == "" {
		return f, nil
	}
	if othersHaveAccess(info) {
		return f, fmt.Errorf("other users have access to the credentials in %s: run %s", path, shellCommand("chmod 600", path))
	}
	if err := json.Unmarshal(data, &f); err != nil {
		// Leave out the JSON parser's error, because it may quote part of a token.
		return f, fmt.Errorf("%s is not a file of contexts: correct its JSON, or delete it and run leat context save", path)
	}
	if f.Contexts == nil {
		f.Contexts = map[string]savedContext{}
	}
	return f, nil
}

func (f *contextFile) names() []string { return slices.Sorted(maps.Keys(f.Contexts)) }

func (f *contextFile) get(name string) (savedContext, error) {
	saved, ok := f.Contexts[name]
	switch {
	case ok:
		return saved, nil
	case len(f.Contexts) == 0:
		return saved, &exitError{exitNoResult, fmt.Sprintf("there is no context %q: make one with leat context save", name)}
	default:
		return saved, &exitError{exitNoResult, fmt.Sprintf("there is no context %q; the contexts are %s", name, strings.Join(f.names(), ", "))}
	}
}

// changeContexts replaces the file atomically. A lock makes concurrent commands take turns.
func changeContexts(change func(f *contextFile) error) error {
	path := contextPath()
	if path == "" {
		return errors.New("there is no home directory for the contexts: name a file in " + contextFileVariable)
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file: name one in %s", path, contextFileVariable)
	}
	if err := safefile.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return fmt.Errorf("save the contexts: %w", err)
	}
	lock, err := lockForReplacing(path)
	if err != nil {
		return fmt.Errorf("save the contexts: %w", err)
	}
	defer lock.Close()
	f, err := readContexts(path)
	if err != nil {
		return err
	}
	if err := change(&f); err != nil {
		return err
	}
	if err := f.write(path); err != nil {
		return fmt.Errorf("save the contexts: %w", err)
	}
	return nil
}

func (f *contextFile) write(path string) error {
	data, err := json.MarshalIndent(f, "", "  ")
	if err != nil {
		return err
	}
	return safefile.Replace(path, safefile.Bytes(append(data, '\n')))
}
