package storage

import "fmt"

// flock refuses, because Windows has no lock that the writers on other systems would see.
func (d dirStore) flock(string, int) (unlock func() error, err error) {
	return nil, fmt.Errorf("on Windows, the archive %s can only be read: write it in WSL", d)
}
