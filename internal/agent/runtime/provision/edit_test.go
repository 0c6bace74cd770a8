package provision_test

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/testutil"
)

func TestEditCreatesNewVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 64\n")
	testutil.Must(t, n.Set("", "", "virtio0", "nas:0.25,discard=on"))
	if got := n.Get(key); got != "memory: 64\nvirtio0: nas:100/vm-100-disk-0.qcow2,discard=on,size=256M\n" {
		t.Errorf("the file is\n%s", got)
	}
	// as clients do when they change an option
	testutil.Must(t, n.Set("", "", "virtio0", "nas:100/vm-100-disk-0.qcow2,backup=0"))
	if got := n.GuestConfig(100)["virtio0"]; got != "nas:100/vm-100-disk-0.qcow2,backup=0,size=256M" {
		t.Errorf("the disk is now %s", got)
	}
	n.Store.OnTxn(func(store.Txn) error { return store.ErrConflict })
	if err := n.Set("", "", "virtio1", "nas:1", "virtio2", "nas:1"); !errors.Is(err, model.ErrConflict) {
		t.Error(err)
	}
	n.Store.OnTxn(nil)
	for what, err := range map[string]error{
		"another option is invalid":     n.Set("", "", "virtio1", "nas:1", "cores", "many"),
		"a stale digest":                n.Set(strings.Repeat("0", 40), "", "virtio1", "nas:1"),
		"the second storage is missing": n.Set("", "", "virtio1", "nas:1", "virtio2", "none:1"),
	} {
		if err == nil {
			t.Errorf("%s: the change was accepted", what)
		}
	}
	if got := n.Volumes("nas"); !slices.Equal(got, []string{"nas:100/vm-100-disk-0.qcow2"}) {
		t.Errorf("a change that failed left %v", got)
	}
}

func TestAnUnusedVolumeIsDeleted(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	mine, needed, foreign := n.Allocate("nas", 100), n.Allocate("nas", 100), n.Allocate("nas", 101)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "unused0: "+mine+"\nunused1: "+needed+"\nunused2: "+foreign+"\n\n[snap]\nvirtio0: "+needed+"\n")
	err := n.Set("", "unused0 unused1 unused2")
	testutil.WantError(t, err, model.ErrBusy,
		"cannot delete volume "+needed+": it is in use by snapshot snap of the guest")
	if got := n.Get(key); got != "unused1: "+needed+"\n\n[snap]\nvirtio0: "+needed+"\n" {
		t.Errorf("the file is\n%s", got)
	}
	if got := n.Volumes("nas"); slices.Contains(got, mine) || !slices.Contains(got, needed) ||
		!slices.Contains(got, foreign) {
		t.Errorf("the storage holds %v", got)
	}
}

func TestForcedDiskDeletionDeletesTheVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 64\nvirtio0: "+n.Allocate("nas", 100)+"\n")
	testutil.Must(t, n.Edit(api.GuestEdit{Delete: []string{"virtio0"}, Force: true}))
	if got := n.Get(key); got != "memory: 64\n" || len(n.Volumes("nas")) > 0 {
		t.Errorf("%v\n%s", n.Volumes("nas"), got)
	}
}

func TestLockedGuestIsChangedOnlyWithSkiplock(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "lock: backup\n")
	testutil.WantError(t, n.Set("", "", "cores", "2"), model.ErrBusy, "VM is locked (backup)")
	testutil.Must(t, n.Edit(api.GuestEdit{Delete: []string{"lock"}, SkipLock: true}))
	if got := n.Get(key); got != "" {
		t.Errorf("the file is\n%s", got)
	}
}

func TestHardwareChangesArePendingWhileRunning(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 1\nmemory: 64\n")
	ended := n.AddRunning(100)
	testutil.Must(t, n.Set("", "memory", "cores", "2", "name", "web"))
	waits := "cores: 1\nmemory: 64\nname: web\n\n[PENDING]\ncores: 2\ndelete: memory\n"
	if got := n.Get(key); got != waits {
		t.Errorf("the file is\n%s", got)
	}
	c, err := n.Member.Backend.Guests.Config(t.Context(), 100)
	testutil.Must(t, err)
	const reason = "memory hotplug was not enabled when the guest started"
	want := []pending.Row{
		{Key: "cores", Value: "1", Pending: "2"},
		{Key: "memory", Value: "64", Delete: true, Why: reason},
		{Key: "name", Value: "web"},
	}
	if diff := cmp.Diff(want, c.Rows); diff != "" {
		t.Error(diff)
	}
	testutil.Must(t, n.Edit(api.GuestEdit{Revert: []string{"memory"}}))
	ended()
	testutil.Must(t, n.Set("", "", "tags", "a"))
	if got := n.Get(key); got != "cores: 2\nmemory: 64\nname: web\ntags: a\n" {
		t.Errorf("after an edit of the stopped guest, got\n%s", got)
	}
}

func TestStartAppliesPendingChangesFirst(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, d := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n")
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "memory: 32\nunused3: "+n.Allocate("nas", 100)+
		"\n\n[PENDING]\nmemory: 64\nnet0: virtio=BC:24:11:00:00:01,bridge=nowhere\n")
	before := n.Get(key)
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "nowhere") || n.Get(key) != before {
		t.Errorf("with an invalid NIC: %v\n%s", err, n.Get(key))
	}
	n.Put(key, "memory: 32\nvirtio0: "+n.Allocate("nas", 100)+"\nvirtio1: "+n.Allocate("nas", 100)+
		"\n\n[PENDING]\ndelete: !virtio0,virtio1\nmemory: 64\n")
	d.Take()
	if err := n.Start(100); err == nil || !strings.Contains(err.Error(), "out of luck") {
		t.Error(err)
	}
	if got := n.Get(key); got != "memory: 64\nunused1: nas:100/vm-100-disk-2.raw\n" || len(n.Volumes("nas")) != 2 {
		t.Errorf("%v\n%s", n.Volumes("nas"), got)
	}
	if got := d.Take(); !slices.Equal(got, []string{"write " + key, "qemu", "write " + key}) {
		t.Errorf("wrong order: %v", got)
	}
}

func TestConfigEditRunsAsATask(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "cores: 1\n")
	e := func(cores string) api.GuestEdit {
		return api.GuestEdit{Set: map[string]string{"cores": cores}}
	}
	if upid, err := n.Member.Backend.Edits.BeginEdit(t.Context(), 100, e("many")); !errors.Is(err, model.ErrInvalid) ||
		upid != "" {
		t.Errorf("an invalid edit started the task %q: %v", upid, err)
	}
	testutil.Must(t, n.Run(n.Member.Backend.Edits.BeginEdit(t.Context(), 100, e("2"))))
	if got := n.Get(key); got != "cores: 2\n" {
		t.Errorf("the file is\n%s", got)
	}
}

func TestNewVolumeIsRecordedAfterCallerCancels(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 64\n")
	ctx, leave := context.WithCancel(t.Context())
	n.Store.OnTxn(func(store.Txn) error { leave(); return nil })
	testutil.Must(t,
		n.Member.Backend.Edits.EditGuest(ctx, 100, api.GuestEdit{Set: map[string]string{"virtio0": "nas:0.25"}}))
	if file, volumes := n.Get(model.GuestConfigKey("n1", 100)), n.Volumes("nas"); len(volumes) != 1 ||
		!strings.Contains(file, volumes[0]) {
		t.Errorf("the storage holds %v and the file is\n%s", volumes, file)
	}
}

// The store cache of a busy node lags behind its own writes.
func TestCompletedChangeIsVisibleToCaller(t *testing.T) {
	c := mem.New()
	st := agenttest.NewStore(c)
	st.NextWatch = func(ctx context.Context, from int64) chan store.Batch {
		late := make(chan store.Batch)
		go func() {
			defer close(late)
			for b := range st.Store.Watch(ctx, "", from) {
				<-time.After(20 * time.Millisecond)
				select {
				case late <- b:
				case <-ctx.Done():
					return
				}
			}
		}()
		return late
	}
	a := agenttest.NewAgentAt(t)
	n := &agenttest.Node{T: t, Agent: a, Store: st, Cluster: c, Other: c.Open("n2"), Paths: a.Opts.Paths}
	n.Bootstrap(st)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n\n[snap]\nsnaptime: 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate started\n")
	h := server.New(n.Member.Backend, server.Options{Local: func(*http.Request) bool { return true }})
	request := func(method, path, body string) string {
		t.Helper()
		r := httptest.NewRequest(method, api.Prefix+path, strings.NewReader(body))
		w := httptest.NewRecorder()
		if h.ServeHTTP(w, r); w.Code != http.StatusOK {
			t.Errorf("%s %s: %s", method, path, w.Body)
		}
		return w.Body.String()
	}
	for _, c := range []struct{ path, change, shown string }{
		{"/nodes/n1/qemu/100/config", "name=changed", "changed"},
		{"/nodes/n1/qemu/100/snapshot/snap/config", "description=changed", "changed"},
		{"/cluster/ha/resources/vm:100", "comment=changed", "changed"},
		{"/cluster/options", "ha=shutdown_policy%3Dfreeze", "freeze"},
	} {
		request("PUT", c.path, c.change)
		if got := request("GET", c.path, ""); !strings.Contains(got, c.shown) {
			t.Errorf("%s was changed, and is %s", c.path, got)
		}
	}
}

func TestCDSizeFollowsMedium(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := t.TempDir()
	n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+dir+"\n\tcontent iso,images\n")
	testutil.Must(t, os.MkdirAll(dir+"/template/iso", 0o700))
	testutil.Must(t, os.WriteFile(dir+"/template/iso/a.iso", make([]byte, 70<<10), 0o600))
	testutil.Must(t, os.WriteFile(dir+"/template/iso/b.iso", make([]byte, 2<<20), 0o600))
	testutil.Must(t, n.Create(100, "ide2", "nas:iso/a.iso,media=cdrom"))
	if got := n.GuestConfig(100)["ide2"]; got != "nas:iso/a.iso,media=cdrom,size=70K" {
		t.Errorf("a new guest has %s", got)
	}
	testutil.Must(t, n.Set("", "", "ide2", "nas:iso/b.iso,media=cdrom"))
	if got := n.GuestConfig(100)["ide2"]; got != "nas:iso/b.iso,media=cdrom,size=2M" {
		t.Errorf("with another CD it has %s", got)
	}
}

func TestValuesAreStoredInProxmoxVESpelling(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	volume := n.Allocate("nas", 100)
	written := []string{
		"net0", "model=e1000,firewall=on,macaddr=02:00:00:00:00:01,bridge=vmbr0", "scsi0",
		"ssd=yes,file=" + volume + ",discard=on", "tags", "web, Prod,web",
	}
	want := map[string]string{
		"net0": "e1000=02:00:00:00:00:01,bridge=vmbr0,firewall=1", "scsi0": volume + ",discard=on,size=1M,ssd=1",
		"tags": "prod;web",
	}
	check := func(what string) {
		t.Helper()
		got := n.GuestConfig(100)
		maps.DeleteFunc(got, func(key, _ string) bool { return want[key] == "" })
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s: %s", what, diff)
		}
	}
	testutil.Must(t, n.Create(100, written...))
	check("a new guest")
	n.Put(model.GuestConfigKey("n1", 100), "unused0: "+volume+"\n")
	testutil.Must(t, n.Set("", "", written...))
	check("an edited guest")
}

func TestGenerationIDIsCreatedOnRequest(t *testing.T) {
	n := agenttest.NewNode(t)
	testutil.Must(t, n.Create(100, "vmgenid", "0"))
	if got := n.GuestConfig(100)["vmgenid"]; got != "0" {
		t.Errorf("a guest that disabled it has %s", got)
	}
	testutil.Must(t, n.Set("", "", "vmgenid", "1"))
	testutil.Must(t, n.Create(101, "vmgenid", "1"))
	for _, id := range []model.VMID{100, 101} {
		if got := n.GuestConfig(id)["vmgenid"]; len(got) != 36 {
			t.Errorf("guest %s has %q", id, got)
		}
	}
}
