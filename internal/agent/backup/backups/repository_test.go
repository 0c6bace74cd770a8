package backups_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const passwordKey = "config/priv/storage/vault.pw"

func TestRepositorySecretsAreStoredOnlyUnderPriv(t *testing.T) {
	n, _ := withRepository(t)
	visible := n.Get(state.StorageCfgKey) + fmt.Sprint(testutil.Value(n.Member.Storages.ListStorages(t.Context()))(t))
	if strings.Contains(visible, "-secret") || n.Get(passwordKey) != "repository-secret\n" {
		t.Errorf("visible: %s; password: %q", visible, n.Get(passwordKey))
	}
	r := testutil.Value(n.Member.Backups.Locate(t.Context(), "vault"))(t).Repository
	if r.Password != "repository-secret" || r.S3.SecretKey != "s3-secret" {
		t.Errorf("got %+v, %+v", r, r.S3)
	}
	_, err := n.Member.Storages.AllocateVolume(t.Context(), "vault", storage.Allocation{VMID: 100, Size: 1})
	testutil.WantErrorWith(t, err, model.ErrInvalid, "holds only backups")

	testutil.Must(t, os.MkdirAll(r.Cache, 0o700))
	testutil.Must(t, n.Member.Storages.RemoveStorage(t.Context(), "vault"))
	left := n.Get(passwordKey) + n.Get("config/priv/storage/vault.secret-key")
	if _, err := os.Stat(r.Cache); err == nil || left != "" {
		t.Errorf("the cache (%v) or secrets (%q) are left", err, left)
	}
}

func TestARefusedRepositoryChangesNothing(t *testing.T) {
	n, e := withRepository(t)
	before := n.Get(state.StorageCfgKey) + n.Get(passwordKey)
	for want, change := range map[string]map[string]string{
		"wrong password":               {"password": "another", "prefix": "b"},
		"already uses this repository": {},
		"requires the password":        {"password": "", "prefix": "b"},
		"requires the secret":          {"secret-key": "", "prefix": "b"},
		"single line":                  {"password": "a\nb"},
		"use backend sftp":             {"ssh-password": "x"},
		"PEM format":                   {"ca-cert": "-----BEGIN CERTIFICATE-----\nx"},
		"no option late-writes":        {"late-writes": "no"},
	} {
		params := s3Params()
		maps.Copy(params, change)
		testutil.WantErrorWith(t, n.Member.Storages.AddStorage(t.Context(), "second", params), model.ErrInvalid, want)
	}
	change := func(c api.StorageChange) error { return n.Member.Storages.ChangeStorage(t.Context(), "vault", c) }
	wrong := api.StorageChange{Set: map[string]string{"password": "another", "disable": "1"}}
	testutil.WantErrorWith(t, change(wrong), model.ErrInvalid, "wrong password")
	deleted := api.StorageChange{Delete: []string{"password"}}
	testutil.WantErrorWith(t, change(deleted), model.ErrInvalid, "requires the password")
	e.set(func(context.Context) error { return storage.Unreachablef("connection refused") })
	moved := api.StorageChange{Set: map[string]string{"endpoint": "other.invalid"}}
	testutil.WantErrorWith(t, change(moved), model.ErrUnavailable, "connection refused")
	if after := n.Get(state.StorageCfgKey) + n.Get(passwordKey) +
		n.Get("config/priv/storage/second.pw"); after != before {
		t.Errorf("got %q, want %q", after, before)
	}

	// Other settings do not need the server.
	testutil.Must(t, change(api.StorageChange{Set: map[string]string{"prune-backups": "keep-last=2", "disable": "1"}}))
	if n.Get(passwordKey) != "repository-secret\n" {
		t.Errorf("the password is now %q", n.Get(passwordKey))
	}
}

func TestALocalRepositoryIsCreatedOnlyOnceOnEachNode(t *testing.T) {
	n, e, dir := agenttest.NewNode(t), &engine{}, filepath.Join(t.TempDir(), "repository")
	n.Member.BackupEngine = e
	n.Put(passwordKey, "secret\n") // as if another node had added it
	n.Put(state.StorageCfgKey, "kopia: vault\n\tpath "+dir+"\n\tcreate-base-path 1\n")
	for range 2 {
		testutil.Value(n.Member.Backups.Locate(t.Context(), "vault"))(t)
	}
	testutil.Must(t, os.Remove(dir))
	_, err := n.Member.Backups.Locate(t.Context(), "vault")
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "not available")

	unmounted := map[string]string{"type": "kopia", "path": t.TempDir(), "is_mountpoint": "1", "password": "secret"}
	err = n.Member.Storages.AddStorage(t.Context(), "usb", unmounted)
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "nothing is mounted")
	if e.count("Init") != 1 {
		t.Errorf("%d repositories were created", e.count("Init"))
	}
}

func TestAnSFTPServerIsTrustedOnlyWithItsKeyOrFingerprint(t *testing.T) {
	testutil.Slow(t, "starts an SSH server and derives keys")
	n, server := agenttest.NewNode(t), repotest.StartSFTP(t, repotest.Options{})
	s := server.Repository.SFTP
	key, _, _, _, err := ssh.ParseAuthorizedKey([]byte(s.HostKey))
	testutil.Must(t, err)
	fingerprint := ssh.FingerprintSHA256(key)
	add := func(hostKey string) error {
		return n.Member.Storages.AddStorage(t.Context(), "vault", map[string]string{
			"type": "kopia", "backend": "sftp", "server": s.Host, "port": strconv.Itoa(s.Port), "username": s.User,
			"path": s.Path, "ssh-key": s.PrivateKey, "password": repotest.Password, "host-key": hostKey,
		})
	}
	testutil.WantErrorWith(t, add(""), model.ErrInvalid, fingerprint)
	testutil.WantErrorWith(t, add("SHA256:other"), model.ErrInvalid, "no host key with that fingerprint")
	if _, other := repotest.NewKey(t); add(other) == nil {
		t.Fatal("another host key was accepted")
	}
	for _, given := range []string{fingerprint, "# a comment\n[nas]:2222 " + s.HostKey + "\n"} {
		testutil.Must(t, add(given))
		testutil.Value(n.Member.Backups.List(t.Context(), "vault"))(t)
		testutil.Must(t, n.Member.Storages.RemoveStorage(t.Context(), "vault"))
	}
	server.Kill()
	testutil.WantErrorWith(t, add(fingerprint), model.ErrUnavailable, "check the server")
}

func TestAnS3RepositoryIsAddedWithItsCertificate(t *testing.T) {
	testutil.Slow(t, "starts an S3 server and derives keys")
	n, s := agenttest.NewNode(t), repotest.StartS3(t, repotest.Options{TLS: true}).Repository.S3
	params := map[string]string{
		"type": "kopia", "backend": "s3", "endpoint": s.Endpoint, "bucket": s.Bucket, "prefix": "cluster",
		"access-key": s.AccessKey, "secret-key": s.SecretKey, "password": repotest.Password,
	}
	if n.Member.Storages.AddStorage(t.Context(), "vault", params) == nil {
		t.Fatal("an unknown certificate was accepted")
	}
	params["ca-cert"] = string(s.RootCA)
	testutil.Must(t, n.Member.Storages.AddStorage(t.Context(), "vault", params))
	testutil.Value(n.Member.Backups.List(t.Context(), "vault"))(t)
	wrong := api.StorageChange{Set: map[string]string{"password": "another"}}
	err := n.Member.Storages.ChangeStorage(t.Context(), "vault", wrong)
	testutil.WantErrorWith(t, err, model.ErrInvalid, "wrong password")
}
