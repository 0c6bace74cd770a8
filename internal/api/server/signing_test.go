package server_test

import (
	"errors"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
)

// loginWithOldKey logs in, and then ages the signing key by a day. It returns the login's cookie and the key.
func loginWithOldKey(t *testing.T, n *demotest.Node, logIn func() (string, string)) (cookie string, old access.Key) {
	t.Helper()
	cookie, _ = logIn()
	n.ChangeUsers(func(b *access.Database) {
		if len(b.Keys) != 1 {
			t.Fatalf("the first login has created %d keys", len(b.Keys))
		}
		b.Keys[0].Created = time.Now().Add(-access.KeyLifetime).Unix()
		old = b.Keys[0]
	})
	return cookie, old
}

func TestLoginRotatesDayOldSigningKey(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	logIn := func() (string, string) { return login(t, srv, "joe@pve", "joes password") }
	before, old := loginWithOldKey(t, n, logIn)
	after, _ := logIn()
	_, _ = logIn() // which needs no further rotation
	keys := n.Users().Keys
	if len(keys) != 2 || slices.Equal(keys[0].Secret, old.Secret) || !slices.Equal(keys[1].Secret, old.Secret) {
		t.Errorf("%d keys, want a new one before the old", len(keys))
	}
	if time.Since(time.Unix(keys[0].Created, 0)) > time.Hour || len(keys[0].Secret) != access.KeySize {
		t.Errorf("the new key was created at %s and has %d bytes", time.Unix(keys[0].Created, 0), len(keys[0].Secret))
	}
	for name, cookie := range map[string]string{"of the old key": before, "of the new one": after} {
		if r := doRequest(t, srv, "GET /version", cookie); r.status != "200 OK" {
			t.Errorf("the ticket %s: %s", name, r.status)
		}
	}
}

func TestOldKeyKeepsSigningWithoutQuorum(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	logIn := func() (string, string) { return login(t, srv, "joe@pve", "joes password") }
	_, old := loginWithOldKey(t, n, logIn)
	n.Store.SetQuorate(false)
	cookie, _ := logIn()
	if r := doRequest(t, srv, "GET /version", cookie); r.status != "200 OK" {
		t.Errorf("its ticket: %s", r.status)
	}
	ticket, err := url.QueryUnescape(strings.TrimPrefix(cookie, "Cookie: PVEAuthCookie="))
	if err != nil {
		t.Fatal(err)
	}
	if s, err := (access.Keys{old}).Verify(ticket, n.Users().Password, time.Now()); s.User != "joe@pve" || err != nil {
		t.Errorf("the old key did not sign it: %q, %v", s.User, err)
	}
	n.Store.SetQuorate(true)
	n.Store.OnTxn(func(store.Txn) error { return errors.New("the disk is full") })
	if r := doRequest(t, srv,
		"POST /access/ticket username=joe@pve&password=joes%20password"); r.status != "401 authentication failure" {
		t.Errorf("the old key still signs although the cluster has quorum: %s", r.status)
	}
}
