package health_test

import (
	"context"
	"errors"
	"io"
	"testing"

	"sauh.dev/sauh/internal/ha/health"
)

// export is a storage that can be probed only while it is mounted.
type export struct {
	io.Closer
	refuses, mounted bool
	mounts           int
}

func (e *export) mount(context.Context) error {
	if e.mounts++; e.refuses {
		return errors.New("access denied")
	}
	e.mounted = true
	return nil
}

func (e *export) Probe(context.Context) error {
	if !e.mounted {
		return errors.New("no such directory")
	}
	return nil
}

func TestAStorageIsMountedBeforeItsFirstProbeAndAfterAFailure(t *testing.T) {
	e := &export{refuses: true}
	p := health.WithActivation(e, e.mount)
	want := func(message string, mounts int) {
		t.Helper()
		got := ""
		if err := p.Probe(t.Context()); err != nil {
			got = err.Error()
		}
		if got != message || e.mounts != mounts {
			t.Errorf("got %q after %d mounts, want %q after %d", got, e.mounts, message, mounts)
		}
	}
	want("access denied", 1)
	e.refuses = false
	want("", 2)
	want("", 2)
	e.mounted = false
	want("no such directory", 2)
	want("", 3)
}
