package guest_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// exitedGuest fakes both the runtime and the guard (the node's self-fencing daemon) for guest 100, which exited while
// the node's agent was not running.
type exitedGuest struct {
	guest.Runtime
	guest.Guard
	calls []string
}

func (e *exitedGuest) List() ([]model.VMID, error) { return []model.VMID{100}, nil }

func (e *exitedGuest) Adopt(context.Context, model.VMID) (*guest.Process, error) {
	e.calls = append(e.calls, "remove cgroup")
	return nil, model.ErrNotFound
}

func (e *exitedGuest) Refresh(context.Context) error { return nil }

func (e *exitedGuest) Guarded() map[string]bool {
	if slices.Contains(e.calls, "release") {
		return nil
	}
	return map[string]bool{"100": true}
}

func (e *exitedGuest) Unprotect(context.Context, string) error {
	e.calls = append(e.calls, "release")
	return nil
}

// The guard can block the sockets that a crashed guest has left only while the cgroup exists.
func TestTheGuardReleasesAnExitedGuestBeforeItsCgroupIsRemoved(t *testing.T) {
	e, paths := &exitedGuest{}, nodeconfig.Paths{CgroupRoot: t.TempDir()}
	testutil.Must(t, os.MkdirAll(paths.CgroupOf("100"), 0o700))
	events := filepath.Join(paths.CgroupOf("100"), "cgroup.events")
	testutil.Must(t, os.WriteFile(events, []byte("populated 0\nfrozen 0\n"), 0o600))
	guest.NewTable(guest.TableDeps{
		Paths: paths, Log: slog.New(slog.DiscardHandler), Guard: e, Runtimes: []guest.Runtime{e},
	}).AdoptAll(t.Context())
	if want := []string{"release", "remove cgroup"}; !slices.Equal(e.calls, want) {
		t.Errorf("got %q, want %q", e.calls, want)
	}
}
