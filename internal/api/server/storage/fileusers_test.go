package storage

import (
	"context"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

type twoUsers struct{ api.Storages }

func (twoUsers) FileUsers(context.Context, string) ([]api.FileUser, error) {
	return []api.FileUser{{VMID: 100, Name: "mine"}, {VMID: 101, Name: "secret"}}, nil
}

func TestFileUsageOnlyCountsGuestsHiddenFromCaller(t *testing.T) {
	users, _ := access.Parse([]byte("user:joe@pve:1:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n"))
	c := &rest.Call{Caller: users.Privileges("joe@pve"), Args: rest.Args{"storage": "nas", "volume": "nas:iso/a.iso"}}
	got := testutil.Value(NewStorages(twoUsers{}, nil, nil).fileUsers(t.Context(), c))(t)
	if diff := cmp.Diff(api.FileUse{Guests: []api.FileUser{{VMID: 100, Name: "mine"}}, Hidden: 1}, got); diff != "" {
		t.Error(diff)
	}
}
