package standalone

import (
	"context"
	"errors"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/host/sys"
)

// rootAccount implements api.Access with root@pam as the only user. Ticket keys and logouts are only in memory.
type rootAccount struct {
	shadow accounts.Shadow

	mu      sync.Mutex
	files   map[string][]byte // of the access database
	revoked *access.Revocations
}

func newRootAccount() *rootAccount {
	return &rootAccount{shadow: accounts.Shadow{Path: accounts.ShadowFile}, revoked: new(access.Revocations)}
}

func (a *rootAccount) Revocations() *access.Revocations {
	a.mu.Lock()
	defer a.mu.Unlock()
	const node = "localhost"
	if digest := a.shadow.Digests()[access.Root]; digest != a.revoked.Hosts[access.Root][node] {
		a.revoked = a.revoked.Clone()
		a.revoked.SetHostPassword(access.Root, node, digest, time.Now())
	}
	return a.revoked
}

func (a *rootAccount) EndSession(_ context.Context, s access.Session) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.revoked = a.revoked.Clone()
	a.revoked.LogOut(s, time.Now())
	return nil
}

func (a *rootAccount) SetDirectoryAccounts(context.Context, map[string]access.DirectoryAccount) error {
	return errors.ErrUnsupported
}

func (a *rootAccount) AccessDB() (*access.Database, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return access.ReadDatabase(a.files)
}

func (a *rootAccount) UpdateAccessDB(_ context.Context, f func(*access.Database) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	book, err := access.ReadDatabase(a.files)
	if err == nil {
		err = f(book)
	}
	if err == nil {
		a.files = book.Print()
	}
	return err
}

func (a *rootAccount) HostPassword(ctx context.Context, name, password string) error {
	return sys.CheckPassword(ctx, name, password)
}
