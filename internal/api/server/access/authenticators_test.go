package access

import (
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// blockingDirectory accepts one login for each element of release.
type blockingDirectory struct {
	api.Directory
	started atomic.Int32
	release chan struct{}
}

func (d *blockingDirectory) Authenticate(context.Context, access.Directory, string, string) error {
	d.started.Add(1)
	<-d.release
	return nil
}

func TestLDAPLoginsAreSerializedPerClientAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := &access.Database{}
		db.Config, _ = access.Parse([]byte("user:a@corp:1:0::::::\nuser:b@corp:1:0::::::\n"))
		realm := "ad: corp\n\tdomain example.com\n\tserver1 127.0.0.1\n"
		db.Realms = testutil.Value(access.ParseRealms([]byte(realm)))(t)
		d := &blockingDirectory{release: make(chan struct{})}
		defer close(d.release)
		h := NewLogin(nil, nil, nil, d, time.Now, slog.New(slog.DiscardHandler))
		login := func(from, user string) {
			if err := h.password(t.Context(), from, db, user, "secret"); err != nil {
				t.Error(err)
			}
		}
		want := func(after string, started int32) {
			t.Helper()
			if synctest.Wait(); d.started.Load() != started {
				t.Errorf("after %s, %d logins have reached the directory, want %d", after, d.started.Load(), started)
			}
		}
		go login("192.0.2.1", "a@corp")
		go login("192.0.2.1", "b@corp")
		want("two from one source", 1)
		d.release <- struct{}{}
		want("the end of the first", 2)
		go login("192.0.2.2", "a@corp")
		want("one from another source", 3)
	})
}
