package provision_test

import (
	"regexp"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/testutil"
)

func TestNewGuestsFollowTheClusterOptions(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.DatacenterKey, "mac_prefix: 02:ab:cd:e\nnext-id: lower=5000,upper=5002\ntag-style: ordering=config\n")
	want := regexp.MustCompile(`(?s)net0: virtio=02:AB:CD:E[0-9A-F](:[0-9A-F]{2}){2},.*tags: web;db\n`)
	for _, id := range []model.VMID{5000, 5001} {
		if got := testutil.Value(n.Member.Backend.Guests.NextID(t.Context()))(t); got != id {
			t.Fatalf("the next ID is %s, want %s", got, id)
		}
		testutil.Must(t, n.Create(id, "net0", "virtio,bridge=vmbr0", "tags", "Web,db"))
		n.Sync()
		if got := n.Get(model.GuestConfigKey("n1", id)); !want.MatchString(got) {
			t.Errorf("guest %s has\n%s", id, got)
		}
	}
	_, err := n.Member.Backend.Guests.NextID(t.Context())
	testutil.WantErrorWith(t, err, model.ErrExists, "unable to get any free VMID in range [5000, 5002]")
}

func TestSSHKeysAreValidatedWhenAGuestIsCreatedOrUpdated(t *testing.T) {
	const key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ+iZrWlGX+m6IfDyegzY6u3w1Hkcah2fCQzhFckw8jd ann@home"
	n := agenttest.NewNode(t)
	file := model.GuestConfigKey("n1", 100)
	n.Put(file, "cores: 1\n")
	for text, want := range map[string]string{
		"this is not a key": "line 1 is not a public key", key + "\n-----BEGIN RSA PRIVATE KEY-----\n": "private key",
	} {
		testutil.WantErrorWith(t, n.Set("", "", "sshkeys", sshkeys.Encode(text)), model.ErrInvalid, want)
		testutil.WantErrorWith(t, n.Create(200, "sshkeys", sshkeys.Encode(text)), model.ErrInvalid, want)
	}
	const asSent = "ssh-ed25519%20AAAAC3NzaC1lZDI1NTE5AAAAIJ%2biZrWlGX%2bm6IfDyegzY6u3w1Hkcah2fCQzhFckw8jd%20it's%0a"
	for value, want := range map[string]string{
		sshkeys.Encode("\ufeff" + key + "\r\n"): sshkeys.Encode(key + "\n"), asSent: asSent,
	} {
		testutil.Must(t, n.Set("", "", "sshkeys", value))
		if got := n.Get(file); got != "cores: 1\nsshkeys: "+want+"\n" {
			t.Errorf("%s was stored as\n%s", value, got)
		}
	}
}
