package apitest

import (
	"context"
	"errors"
	"net/url"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/quota"
)

// HostPassword is the password of every user of the fake node's operating system.
const HostPassword = "of the host"

type accessRole struct{ f *Fake }

// copied is a book that shares nothing with the fake's. f.mu is held.
func (a accessRole) copied() (*access.Book, error) {
	var files map[string][]byte
	if a.f.Book != nil {
		files = a.f.Book.Print()
	}
	return access.ReadBook(files)
}

func (a accessRole) Book() (*access.Book, error) {
	a.f.mu.Lock()
	defer a.f.mu.Unlock()
	return a.copied()
}

func (a accessRole) ChangeBook(_ context.Context, f func(*access.Book) error) error {
	a.f.mu.Lock()
	defer a.f.mu.Unlock()
	b, err := a.copied()
	if err != nil || a.f.Fail["Access.ChangeBook"] != nil {
		return errors.Join(err, a.f.Fail["Access.ChangeBook"])
	}
	if err := f(b); err != nil {
		return err
	}
	a.f.Book = b
	return nil
}

func (a accessRole) HostPassword(_ context.Context, _, password string) error {
	if password != HostPassword {
		return errors.New("wrong password")
	}
	return nil
}

func (accessRole) Revocations() *access.Revocations { return new(access.Revocations) }

func (accessRole) EndSession(context.Context, access.Session) error { return nil }

func (accessRole) SetDirectoryAccounts(context.Context, map[string]access.DirectoryAccount) error {
	return nil
}

// PoolUsage implements api.Quotas. Every pool uses two guests and nothing else.
func (accessRole) PoolUsage(pools []string) map[string]quota.Usage {
	out := map[string]quota.Usage{}
	for _, name := range pools {
		out[name] = quota.Usage{Guests: 2}
	}
	return out
}

// openIDRole is a provider that knows everybody as joe, and sends him back at once.
type openIDRole struct{}

func (openIDRole) AuthURL(_ context.Context, _ access.Realm, back string, l access.OpenIDLogin) (string, error) {
	return back + "?" + url.Values{"code": {"joe"}, "state": {l.State}}.Encode(), nil
}

func (openIDRole) Claims(_ context.Context, _ access.Realm, _, code string, _ access.OpenIDLogin) (map[string]any, error) {
	return map[string]any{"sub": code, "given_name": "Joe", "groups": []any{"ops", "a:b"}}, nil
}
