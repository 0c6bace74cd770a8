//go:build linux

package sys

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

func TestMainThreadIsNeverUsed(t *testing.T) {
	for range 2000 {
		if err := onThread(func() error {
			if unix.Gettid() == unix.Getpid() {
				return errors.New("the function ran on the main thread, whose changes are permanent")
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
}
