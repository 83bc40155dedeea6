package pgserver

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// RunningURL returns the [Server.TCPURL] of a server that another process runs on the data folder.
func RunningURL(dataDir string) (string, error) {
	s := &Server{cluster: cluster{dir: dataDir}}
	password, err := os.ReadFile(s.cluster.passwordFile())
	if err != nil {
		return "", err
	}
	s.cluster.password = strings.TrimSpace(string(password))
	port, err := os.ReadFile(s.cluster.portFile())
	if err != nil {
		return "", err
	}
	if s.port, err = strconv.Atoi(strings.TrimSpace(string(port))); err != nil {
		return "", fmt.Errorf("read %s: %w", s.cluster.portFile(), err)
	}
	return s.TCPURL(), nil
}
