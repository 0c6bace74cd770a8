package accounts_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func openAccounts(t *testing.T) (*accounts.Service, *agenttest.Store) {
	t.Helper()
	st := agenttest.NewStore(mem.New())
	m := storecache.New(st, slog.New(slog.DiscardHandler), nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() { defer close(done); m.Run(ctx) }()
	t.Cleanup(func() { cancel(); <-done })
	<-m.Loaded()
	return accounts.New(accounts.Deps{Store: st, Cache: m}), st
}

func TestUserChangeIsVisibleAtOnceAndKeepsOtherFiles(t *testing.T) {
	a, st := openAccounts(t)
	const token = "priv/token.cfg"
	odd := []byte("# by hand\nroot@pam!old 1234\n")
	if _, err := st.Txn(t.Context(), store.Txn{
		If: []store.Cond{{Key: model.ConfigPrefix + token}}, Then: []store.Op{store.Put(model.ConfigPrefix+token, odd)},
	}); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"ada@pve", "ben@pve"} {
		if err := a.UpdateAccessDB(t.Context(), func(b *access.Database) error {
			return b.AddUser(id, access.User{Enabled: true}, nil)
		}); err != nil {
			t.Fatal(err)
		}
		b, err := a.AccessDB()
		if err != nil || b.Users[id] == nil {
			t.Fatalf("%s is not known: %v", id, err)
		}
		if again, _ := a.AccessDB(); again != b {
			t.Error("the files are read again although nothing changed")
		}
	}
	if kv, err := st.Get(t.Context(), model.ConfigPrefix+token, store.Linearizable); err != nil ||
		string(kv.Value) != string(odd) {
		t.Errorf("%s became %q (%v)", token, kv.Value, err)
	}
}

func TestRejectedUserChangeWritesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, st := openAccounts(t)
		no := errors.New("no")
		if err := a.UpdateAccessDB(t.Context(), func(b *access.Database) error {
			delete(b.Users, access.Root)
			return no
		}); !errors.Is(err, no) {
			t.Errorf("got %v", err)
		}
		st.SetQuorate(false)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := a.UpdateAccessDB(ctx,
			func(*access.Database) error { return nil }); !errors.Is(err, model.ErrNoQuorum) {
			t.Errorf("without a quorum: %v", err)
		}
		if b, err := a.AccessDB(); err != nil || b.Users[access.Root] == nil {
			t.Errorf("permissions are unavailable without a quorum: %v", err)
		}
	})
}

func TestInvalidSecretsFileBlocksLoginsAndIsNotQuoted(t *testing.T) {
	a, st := openAccounts(t)
	key := model.ConfigPrefix + "priv/tfa.cfg"
	if _, err := st.Txn(t.Context(), store.Txn{
		If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, []byte("{secret"))},
	}); err != nil {
		t.Fatal(err)
	}
	if err := a.UpdateAccessDB(t.Context(), func(*access.Database) error { return nil }); err == nil ||
		strings.Contains(err.Error(), "{secret") {
		t.Errorf("got %v", err)
	}
}

func TestReusedGuestIDInheritsNoPermissions(t *testing.T) {
	a, st := openAccounts(t)
	err := a.UpdateAccessDB(t.Context(), func(b *access.Database) error {
		return errors.Join(b.AddUser("ada@pve", access.User{Enabled: true}, nil),
			b.Grant(b.Privileges(access.Root), access.ACLChange{
				Path: "/vms/100", Users: []string{"ada@pve"}, Roles: []string{"PVEVMAdmin"},
			}))
	})
	if err != nil {
		t.Fatal(err)
	}
	for id, want := range map[model.VMID]int{100: 1, 101: 0} {
		txn := store.Txn{}
		if err := accounts.RemovePermissions(t.Context(), st, id, &txn); err != nil || len(txn.Then) != want {
			t.Errorf("guest %s: %d changes, %v", id, len(txn.Then), err)
		}
		if _, err := st.Txn(t.Context(), txn); want > 0 && err != nil {
			t.Error(err)
		}
	}
	if kv, err := st.Get(t.Context(), state.UserCfgKey, store.Linearizable); err != nil ||
		strings.Contains(string(kv.Value), "/vms/100") {
		t.Errorf("left: %s %v", kv.Value, err)
	}
}

func TestNextChangeMovesLegacySecretsOutOfDomainsCfg(t *testing.T) {
	a, st := openAccounts(t)
	domains, hidden := model.ConfigPrefix+"domains.cfg", model.ConfigPrefix+"priv/realm/openid.cfg"
	const old = "openid: corp\n\tclient-id sauh\n\tclient-key hush\n\tissuer-url https://login.example.com\n"
	if _, err := st.Txn(t.Context(), store.Txn{
		If: []store.Cond{{Key: domains}}, Then: []store.Op{store.Put(domains, []byte(old))},
	}); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if err := a.UpdateAccessDB(t.Context(), func(*access.Database) error { return nil }); err != nil {
			t.Fatal(err)
		}
		kv, err := st.Get(t.Context(), domains, store.Linearizable)
		if err != nil || strings.Contains(string(kv.Value), "hush") {
			t.Errorf("domains.cfg is %q, %v", kv.Value, err)
		}
		if kv, err = st.Get(t.Context(), hidden, store.Linearizable); err != nil ||
			string(kv.Value) != "openid: corp\n\tclient-key hush\n" {
			t.Errorf("the secrets are %q, %v", kv.Value, err)
		}
	}
	b, err := a.AccessDB()
	testutil.Must(t, err)
	if corp, err := b.Realms.Realm("corp"); err != nil || corp.Options["client-key"] != "hush" {
		t.Errorf("the provider is %+v, %v", corp, err)
	}
}
