package standalone

import (
	"context"
	"sync"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/host/sys"
)

// rootAccount implements api.Access with root@pam as the only user. The ticket keys are only in memory.
type rootAccount struct {
	mu    sync.Mutex
	files map[string][]byte // of the book; guarded by mu
}

func (a *rootAccount) Book() (*access.Book, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return access.ReadBook(a.files)
}

func (a *rootAccount) ChangeBook(_ context.Context, f func(*access.Book) error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	book, err := access.ReadBook(a.files)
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
