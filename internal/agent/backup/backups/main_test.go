package backups_test

import (
	"context"
	"slices"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// engine stands in for one repository, because opening a real one derives a key each time.
type engine struct {
	backup.Engine

	mu       sync.Mutex
	password string
	calls    []string
	// during is a hook that runs in List and Maintain, and decides their result.
	during func(context.Context) error
	// changing runs in ChangePassword, and decides whether the password changes and which error is returned.
	changing func() (changes bool, err error)
}

func (e *engine) open(ctx context.Context, call string, location backup.Location) error {
	e.mu.Lock()
	e.calls = append(e.calls, call)
	if e.password == "" && call == "Init" {
		e.password = location.Repository.Password
	}
	wrong, during := e.password != location.Repository.Password && e.password != location.Repository.PendingPassword,
		e.during
	e.mu.Unlock()
	switch {
	case wrong:
		return backup.ErrPassword
	case during != nil:
		return during(ctx)
	}
	return nil
}

func (e *engine) Init(ctx context.Context, location backup.Location) error {
	return e.open(ctx, "Init", location)
}

func (e *engine) CheckPassword(ctx context.Context, location backup.Location) error {
	return e.open(ctx, "CheckPassword", location)
}

func (e *engine) ChangePassword(ctx context.Context, location backup.Location, password string) error {
	err := e.open(ctx, "ChangePassword", location)
	changes := err == nil
	if changes && e.changing != nil {
		changes, err = e.changing()
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if changes {
		e.password = password
	}
	return err
}

func (e *engine) Maintain(ctx context.Context, location backup.Location) error {
	return e.open(ctx, "Maintain", location)
}

func (e *engine) List(ctx context.Context, location backup.Location) ([]backup.Info, error) {
	return []backup.Info{{Name: "backup/vm/100/a", Type: backup.VM, VMID: 100}}, e.open(ctx, "List", location)
}

func (e *engine) Delete(ctx context.Context, location backup.Location, _ ...string) error {
	return e.open(ctx, "Delete", location)
}

func (e *engine) set(during func(context.Context) error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.during = during
}

func (e *engine) count(call string) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(e.calls), func(c string) bool { return c != call }))
}

func s3Params() map[string]string {
	return map[string]string{
		"type": "kopia", "backend": "s3", "endpoint": "s3.invalid", "bucket": "backups", "access-key": "id",
		"secret-key": "s3-secret", "password": "repository-secret",
	}
}

// withRepository returns a node with the repository vault.
func withRepository(t *testing.T) (*agenttest.Node, *engine) {
	t.Helper()
	n, e := agenttest.NewNode(t), &engine{}
	n.Member.BackupEngine = e
	testutil.Must(t, n.Member.Storages.AddStorage(t.Context(), "vault", s3Params()))
	return n, e
}
