package server_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// poolUsers is a node on which ann and bob have a pool each, with the storage nas.
type poolUsers struct {
	*demotest.Node
	t   *testing.T
	srv http.Handler
}

const annID, bobID = "ann@pve", "bob@pve"

func newPoolUsers(t *testing.T) poolUsers {
	n := demotest.New(t)
	n.NeedQEMU()
	n.Delete(model.NodePrefix + "n2") // a pool's user can reuse an ID only if all nodes respond
	n.Delete(model.NodePrefix + "n3")
	n.Put(state.UserCfgKey, `user:ann@pve:1:
user:bob@pve:1:
pool:a:::
pool:b:::
acl:1:/pool/a:ann@pve:PVEVMAdmin:
acl:1:/pool/b:bob@pve:PVEVMAdmin:
acl:1:/storage/nas:ann@pve,bob@pve:PVEDatastoreUser:
`)
	return poolUsers{n, t, server.New(n.Backend, server.Options{})}
}

// send returns the response to "METHOD PATH [FORM]" when its task has ended. A task must succeed.
func (p poolUsers) send(user, line string) (status int, body string, header http.Header) {
	p.t.Helper()
	words := append(strings.Fields(line), "")
	got := sendAs(p.srv, user, words[0], words[1], words[2])
	var task struct{ Data string }
	if json.Unmarshal(got.Body.Bytes(), &task) == nil && strings.HasPrefix(task.Data, "UPID:") {
		testutil.Must(p.t, p.Run(task.Data, nil))
	}
	p.Settle()
	return got.Code, got.Body.String(), got.Header()
}

func (p poolUsers) must(user, line string) string {
	p.t.Helper()
	status, body, _ := p.send(user, line)
	if status != http.StatusOK {
		p.t.Fatalf("%s: %s: %d %s", user, line, status, body)
	}
	return body
}

func (p poolUsers) refused(user, line string) {
	p.t.Helper()
	if status, body, _ := p.send(user, line); status != http.StatusForbidden {
		p.t.Errorf("%s: %s: %d %s", user, line, status, body)
	}
}

// column returns one field of each row of a list.
func (p poolUsers) column(user, path, field string) (values []string) {
	p.t.Helper()
	var list struct{ Data []map[string]any }
	testutil.Must(p.t, json.Unmarshal([]byte(p.must(user, "GET "+path)), &list))
	for _, row := range list.Data {
		values = append(values, fmt.Sprint(row[field]))
	}
	return values
}

func (p poolUsers) backUp(user, notes string) {
	p.t.Helper()
	p.must(user, "POST /nodes/n1/vzdump vmid=200&storage=nas&compress=0&notes-template="+notes)
}

func (p poolUsers) wantBackups(user string, want ...string) {
	p.t.Helper()
	if got := p.column(user, nasContent+"?content=backup", "notes"); !slices.Equal(got, want) {
		p.t.Errorf("%s sees the backups %q, want %q", user, got, want)
	}
}

func TestAGuestInheritsNoBackupsWithItsID(t *testing.T) {
	p := newPoolUsers(t)
	p.must(annID, "POST /nodes/n1/qemu vmid=200&pool=a")
	p.backUp(annID, "a1")
	p.backUp(annID, "a2")
	volume := p.column(annID, nasContent+"?content=backup", "volid")[1]
	p.must(annID, "DELETE /nodes/n1/qemu/200")
	p.must(access.Root, "PUT /storage/nas prune-backups=keep-last%3D1")

	p.must(bobID, "POST /nodes/n1/qemu vmid=200&pool=b")
	p.backUp(bobID, "b1")
	p.backUp(bobID, "b2")
	p.must(bobID, "DELETE "+nasPrune+"?vmid=200")
	p.must(access.Root, "DELETE "+nasPrune+"?vmid=200")
	p.wantBackups(access.Root, "a1", "a2", "b2")
	p.wantBackups(annID, "a1", "a2")
	p.wantBackups(bobID, "b2")
	for _, line := range []string{
		"DELETE " + nasContent + "/" + volume, "PUT " + nasContent + "/" + volume + " notes=x",
		"GET /nodes/n1/vzdump/extractconfig?volume=" + volume, "POST /nodes/n1/qemu vmid=201&pool=b&archive=" + volume,
		"GET /nodes/n1/storage/nas/file-restore/list?filepath=/&volume=" + volume,
	} {
		p.refused(bobID, line)
	}

	p.must(annID, "POST /nodes/n1/qemu vmid=201&pool=a&archive="+volume)
	own := p.column(bobID, nasContent+"?content=backup", "volid")[0]
	p.must(bobID, "POST /nodes/n1/qemu vmid=200&force=1&archive="+own)
	p.backUp(bobID, "b3")
	p.must(access.Root, "DELETE "+nasPrune)
	p.wantBackups(access.Root, "a2", "b3")
	p.wantBackups(bobID, "b3")
}

func TestRecreatedUserInheritsNothing(t *testing.T) {
	p := newPoolUsers(t)
	for range 2 { // the first ann stands for a user created by an earlier release
		p.must(annID, "POST /nodes/n1/qemu vmid=200&pool=a")
		p.backUp(annID, "a")
		p.must(annID, "DELETE /nodes/n1/qemu/200")
		p.wantBackups(annID, "a")
		upids := p.column(annID, "/nodes/n1/tasks", "upid")
		if len(upids) != 3 {
			t.Fatalf("ann sees the tasks %q, want her three", upids)
		}

		p.must(access.Root, "DELETE /access/users/"+annID)
		p.must(access.Root, "POST /access/users userid="+annID)
		p.must(access.Root, "PUT /access/acl path=/pool/a&roles=PVEVMAdmin&users="+annID)
		p.must(access.Root, "PUT /access/acl path=/storage/nas&roles=PVEDatastoreUser&users="+annID)
		p.wantBackups(annID)
		p.refused(annID, "GET /nodes/n1/tasks/"+url.PathEscape(upids[0])+"/log")
		if got := p.column(annID, "/cluster/tasks", "upid"); got != nil {
			t.Errorf("the new user sees %q", got)
		}
	}
}

func TestGuestInheritsNoTasksWithItsID(t *testing.T) {
	p := newPoolUsers(t)
	p.must(annID, "POST /nodes/n1/qemu vmid=200&pool=a")
	p.must(annID, "DELETE /nodes/n1/qemu/200")
	p.must(bobID, "POST /nodes/n1/qemu vmid=200&pool=b")
	if got := p.column(access.Root, "/nodes/n1/tasks?vmid=200", "user"); !slices.Equal(got, []string{bobID}) {
		t.Errorf("the guest has tasks of %q", got)
	}
	if got := p.column(annID, "/sauh/nodes/n1/tasks", "former"); !slices.Equal(got, []string{"true", "true"}) {
		t.Errorf("ann's tasks are marked %q", got)
	}
}

func TestAFormerOwnerKeepsNoGrantOnAGuestThatHasLeftThePool(t *testing.T) {
	for _, move := range []string{"PUT /pools poolid=b&vms=200&allow-move=1", "PUT /pools poolid=a&vms=200&delete=1"} {
		p := newPoolUsers(t)
		p.must(annID, "POST /nodes/n1/qemu vmid=200&pool=a")
		p.backUp(annID, "a")
		p.must(annID, "PUT /access/acl path=/vms/200&roles=PVEVMAdmin&propagate=0&users="+annID)
		if _, body, header := p.send(access.Root, move); !strings.Contains(header.Get(api.WarningHeader), annID) {
			t.Errorf("%s does not name who lost permissions: %v %s", move, header, body)
		}
		p.refused(annID, "GET /nodes/n1/qemu/200/config")
		p.wantBackups(annID)
	}
}
