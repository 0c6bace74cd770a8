package server_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	gocmp "github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Tenant A's objects carry the marker, a string that tenant B never sends, so that finding it in a response to B proves
// a leak. The IDs are long, so that no other number resembles them.
const (
	marker                = "markerofa"
	userA, poolA, netA    = "lovelace@pve", "class/lovelace", "class2"
	userB, poolB, netB    = "babbage@pve", "class/babbage", "class1"
	vmA, containerA, macA = "777000001", "777000011", "BC:24:11:77:77:01"
	vmB, containerB       = "888000001", "888000011"
	formerVM              = "888000021" // A has handed it over to B
)

// TestTenantIsolation has B send requests to every route of the table. Their parameters come from the route's
// declaration, so a new route needs no change here.
func TestTenantIsolation(t *testing.T) {
	for name, prepare := range map[string]func(*tenantFixture){
		"the guest exists": func(w *tenantFixture) {
			w.createVM(userA, poolA, vmA)
			w.mark()
		},
		"the guest was destroyed": func(w *tenantFixture) {
			w.createVM(userA, poolA, vmA)
			w.mark()
			w.must(userA, "DELETE /nodes/n1/qemu/"+vmA)
		},
		"the guest was handed over by the other": func(w *tenantFixture) {
			w.createVM(userB, poolB, vmA)
			w.send(userB, "PUT /access/acl path=/vms/"+vmA+" roles=PVEVMAdmin users="+userB) // it may be refused
			w.must(access.Root, "PUT /pools allow-move=1 poolid="+poolA+" vms="+vmA)
			w.mark()
			w.known = append(w.known, vmA)
		},
		"a guest was handed over to the other": func(w *tenantFixture) {
			w.createVM(userA, poolA, vmA)
			w.mark()
			w.createOwnVM(formerVM)
			w.must(access.Root, "PUT /pools allow-move=1 poolid="+poolB+" vms="+formerVM)
			w.guest, w.known = formerVM, append(w.known, netA) // B finds that name in the snapshot
		},
		"the other has reused the guest's ID": func(w *tenantFixture) {
			w.createVM(userA, poolA, vmA)
			w.mark()
			w.must(userA, "DELETE /nodes/n1/qemu/"+vmA)
			w.createVM(userB, poolB, vmA)
			w.known = append(w.known, vmA)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newTenants(t)
			prepare(w)
			w.state = w.stateOfA()
			w.checkNetworks("the preparation")
			w.sweep(http.MethodGet)
			w.secrets = nil // from here on, B may have stored them in its own objects
			w.sweep(http.MethodPost, http.MethodPut, http.MethodDelete)
			w.checkStateOfA("a refused request")
		})
	}
}

// tenantFixture is a node on which the tenants A and B each have a pool and a network. They share another network and a
// storage.
type tenantFixture struct {
	*demotest.Node
	t   *testing.T
	api http.Handler
	// guest is the VM of B's that B's requests address.
	guest string
	// names are what B sends to address A's objects.
	names []string
	// secrets must be in no response, unless they are in its request or known to B.
	secrets, known []string
	state          map[string]string
}

func newTenants(t *testing.T) *tenantFixture {
	n := demotest.New(t)
	n.NeedQEMU()
	for _, key := range []string{model.GuestConfigKey("n2", 102), model.NodePrefix + "n2", model.NodePrefix + "n3"} {
		n.Delete(key) // an offline node would be a reason of its own to refuse requests
	}
	n.Member.Runtime.Launch = func(context.Context, qemu.Spec, sys.Cgroup, guest.Logf) (*qemu.Process, error) {
		return nil, errors.New("this node starts no guest")
	}
	proxy := httptest.NewServer(http.NotFoundHandler()) // downloads end here
	t.Cleanup(proxy.Close)
	n.Put(state.DatacenterKey, "http_proxy: "+proxy.URL+"\n")
	w := &tenantFixture{
		Node: n, t: t, api: server.New(n.Backend, server.Options{}), guest: vmB,
		names: []string{
			vmA, containerA, userA, poolA, netA, "/vms/" + vmA, "/pool/" + poolA, "vm:" + vmA, "first", "0",
		},
		secrets: []string{vmA, containerA, "lovelace", netA, macA},
	}
	const setup = "POST /sauh/pools/setup poolid=class each=1 storage=nas users=" + userA + "," + userB
	w.must(access.Root, "POST /access/users userid="+userA+" comment="+marker, "POST /access/users userid="+userB,
		setup+" new-network=class guests=4 disk=64M", "POST /sauh/sdn/networks name=shared", setup+" network=shared",
		"PUT /pools poolid="+poolA+" comment="+marker)
	w.addContainer(poolA, containerA, marker)
	w.addContainer(poolB, containerB, "b")
	w.createVM(userB, poolB, vmB)
	return w
}

// send takes a line such as "PUT /pools poolid=class comment=x", and waits for the request's task.
func (w *tenantFixture) send(user, line string) *httptest.ResponseRecorder {
	words, form := strings.Fields(line), url.Values{}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		form.Add(name, value)
	}
	defer w.Settle()
	return requestAs(w.t, w.api, user, words[0], words[1], form)
}

// must sends requests that have to succeed, and returns the last response.
func (w *tenantFixture) must(user string, lines ...string) (body string) {
	w.t.Helper()
	for _, line := range lines {
		r := w.send(user, line)
		if body = r.Body.String(); r.Code != http.StatusOK {
			w.t.Fatalf("%s, %s: %d %s", user, line, r.Code, body)
		}
		if upid := taskIn(body); upid != "" {
			testutil.Must(w.t, w.Agent.Tasks.Wait(w.t.Context(), upid))
			if user == userA && strings.Contains(upid, "vzdump") {
				w.names = append(w.names, upid)
			}
		}
	}
	return body
}

func taskIn(body string) string {
	var r struct{ Data string }
	if json.Unmarshal([]byte(body), &r) != nil || !strings.HasPrefix(r.Data, "UPID:") {
		return ""
	}
	return r.Data
}

// createVM uses a fixed MAC address, which determines the lease. With a random one, B could by chance get the address
// that A has released, and rightly see it.
func (w *tenantFixture) createVM(user, pool, id string) {
	mac := "BC:24:11:00:00:" + id[:2]
	w.must(user, "POST /nodes/n1/qemu memory=64 net0=virtio="+mac+",bridge=shared vmid="+id+" pool="+pool)
}

// createOwnVM gives A a VM in its own network, with a forward, a snapshot and no marker.
func (w *tenantFixture) createOwnVM(id string) {
	w.must(userA, "POST /nodes/n1/qemu memory=64 net0=virtio,bridge="+netA+" vmid="+id+" pool="+poolA,
		"POST /sauh/sdn/forwards guest-port=22 vmid="+id, "POST /nodes/n1/qemu/"+id+"/snapshot snapname=first")
}

// checkNetworks looks for NICs, leases and forwards that a tenant's guests have in the other's network.
func (w *tenantFixture) checkNetworks(request string) {
	w.t.Helper()
	db, networks := testutil.Value(w.Backend.Access.AccessDB())(w.t), w.Member.GuestNetworks
	for _, g := range state.GuestsIn(w.Member.Cache.Snapshot()) {
		other := map[string]string{poolA: netB, poolB: netA}[db.PoolOf(g.ID)]
		if other == "" || g.Err != nil {
			continue
		}
		// Assign the addresses, as the node's daemon does periodically. This can fail, because B may have configured a
		// NIC that gets no address.
		_ = networks.Ready(w.t.Context(), g.ID)
		if slices.ContainsFunc(g.Config.Nets(), func(n pveconf.Net) bool { return n.Bridge == other }) ||
			slices.ContainsFunc(networks.Leases(), func(l sdn.Lease) bool {
				return l.VMID == g.ID && l.Network == other
			}) ||
			slices.ContainsFunc(networks.Forwards(), func(f sdn.Forward) bool {
				return f.VMID == g.ID && f.Network == other
			}) {
			w.t.Fatalf("after %s, guest %s is in the other tenant's network %s", request, g.ID, other)
		}
	}
}

func (w *tenantFixture) addContainer(pool, id, name string) {
	w.Put(model.CT.ConfigKey("n1", testutil.Value(model.ParseVMID(id))(w.t)), "hostname: "+name+"\nunprivileged: 1\n")
	w.must(access.Root, "PUT /pools poolid="+pool+" vms="+id)
}

// mark puts the marker into every setting and object of A's VM.
func (w *tenantFixture) mark() {
	const vm, comment = " /nodes/n1/qemu/" + vmA, " comment=" + marker
	w.must(userA, "PUT"+vm+"/config scsi0=nas:0.001,format=qcow2 net0=virtio="+macA+",bridge=shared"+
		" net1=virtio,bridge="+netA+" name="+marker+" description="+marker+" tags="+marker+" ciuser="+marker)
	id := testutil.Value(model.ParseVMID(vmA))(w.t)
	testutil.Must(w.t, w.Member.GuestNetworks.Ready(w.t.Context(), id))
	lease := w.Member.GuestNetworks.AddressesOf(id)[0].Address.String()
	w.must(userA, "POST"+vm+"/snapshot snapname=first description="+marker,
		"POST"+vm+"/firewall/rules type=in action=ACCEPT"+comment,
		"POST"+vm+"/firewall/aliases name=first cidr=192.0.2.1"+comment,
		"POST /access/users/"+userA+"/token/first"+comment,
		"POST /sauh/sdn/forwards guest-port=22 port=22777 vmid="+vmA,
		"POST /nodes/n1/vzdump storage=nas notes-template="+marker+" vmid="+vmA)
	var volumes struct{ Data []struct{ VolID string } }
	testutil.Must(w.t, json.Unmarshal([]byte(w.must(userA, "GET /nodes/n1/storage/nas/content vmid="+vmA)), &volumes))
	if len(volumes.Data) != 2 {
		w.t.Fatalf("A has the volumes %v, want a disk and a backup", volumes.Data)
	}
	for _, v := range volumes.Data {
		w.names, w.secrets = append(w.names, v.VolID), append(w.secrets, v.VolID)
		if strings.HasSuffix(v.VolID, ".qcow2") {
			w.names = append(w.names, "nas:0,import-from="+v.VolID)
			file := filepath.Join(w.Dir, "nas/images", strings.TrimPrefix(v.VolID, "nas:"))
			disk := testutil.Value(os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0))(w.t)
			testutil.Value(disk.WriteString(marker))(w.t)
			testutil.Must(w.t, disk.Close())
		}
	}
	w.names, w.secrets = append(w.names, lease, "22777", "virtio,bridge="+netA), append(w.secrets, lease)
}

// stateOfA returns what A reads of its objects, and the records and files that have the marker.
func (w *tenantFixture) stateOfA() map[string]string {
	out := map[string]string{}
	for _, path := range []string{
		"/nodes/n1/storage/nas/content", "/sauh/sdn/forwards", "/sauh/sdn/networks", "/access/permissions", "/pools",
		"/access/users/" + userA + "/token", "/nodes/n1/lxc/" + containerA + "/config",
		"/nodes/n1/qemu/" + vmA + "/pending",
	} {
		out["GET "+path] = w.send(userA, "GET "+path).Body.String()
	}
	for key, value := range w.Dump().Keys {
		if key == state.UserCfgKey { // it has B's lines too
			value = strings.Join(regexp.MustCompile(`.*lovelace.*`).FindAllString(value, -1), "\n")
		}
		if strings.Contains(value, marker) {
			out[key] = value
		}
	}
	testutil.Must(w.t, filepath.WalkDir(w.Dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		if bytes.Contains(data, []byte(marker)) {
			out[path] = fmt.Sprintf("%x", sha256.Sum256(data))
		}
		return err
	}))
	return out
}

func (w *tenantFixture) checkStateOfA(request string) {
	now := w.stateOfA()
	if diff := gocmp.Diff(w.state, now); diff != "" {
		w.t.Errorf("%s has changed or copied something of A's (-before +after):\n%s", request, diff)
	}
	w.state = now
}

// resetGuests reverts a request's changes to B's guests, so that the next one meets no lock and no quota.
func (w *tenantFixture) resetGuests(before storecache.Snapshot) {
	now := w.Member.Cache.Snapshot()
	for _, g := range state.GuestsIn(now) {
		old, existed := before.Get(g.Key())
		if kv, _ := now.Get(g.Key()); !existed {
			w.Put(g.Key(), "memory: 64\n") // clears the option protection
			w.must(access.Root, "DELETE /nodes/n1/"+model.KindOfKey(g.Key()).Type()+"/"+g.ID.String())
		} else if kv.ModRevision != old.ModRevision {
			w.Put(g.Key(), string(old.Value))
		}
	}
}

// sweep sends B's requests to all routes of each method. Long paths come first, so that a guest is destroyed last.
func (w *tenantFixture) sweep(methods ...string) {
	routes := server.AllRoutes()
	slices.SortStableFunc(routes, func(a, b rest.Route) int {
		return cmp.Compare(strings.Count(b.Pattern(), "/"), strings.Count(a.Pattern(), "/"))
	})
	for _, method := range methods {
		// if B had no access at all, the refusals would prove nothing
		w.must(userB, "GET /nodes/n1/qemu/"+vmB+"/config")
		for _, rt := range routes {
			if rt.Method == method {
				w.try(rt)
			}
		}
	}
}

// try sends a route's required parameters for each guest, and then each of A's names in each parameter that takes it.
func (w *tenantFixture) try(rt rest.Route) {
	tried := map[string]bool{}
	send := func(args rest.Args) (code int) {
		key := fmt.Sprint(args)
		if !tried[key] {
			tried[key], code = true, w.request(rt, args)
		}
		return code
	}
	guests := []string{vmA, w.guest}
	if strings.Contains(rt.Pattern(), "/lxc/") {
		guests = []string{containerA, containerB}
	}
	for _, id := range guests {
		base := complete(rt, rest.Args{}, id)
		code := send(base)
		for _, name := range parametersOf(rt) {
			if code == http.StatusForbidden && !base.Has(name) && base["vmid"] == id {
				continue // no option gives access to the guest itself
			}
			for _, value := range append([]string{"1"}, w.names...) {
				args := maps.Clone(base)
				if args[name] = value; rt.Params.Check(maps.Clone(args))[name] != "" {
					continue
				}
				accepted := send(complete(rt, args, id)) == http.StatusOK
				if accepted && value == "1" && rt.Method != http.MethodGet && !base.Has(name) {
					break // the option names no object, and each further value would cost a task
				}
			}
		}
	}
}

func parametersOf(rt rest.Route) (names []string) {
	for _, p := range rt.Params.Params {
		names = append(names, p.Name)
	}
	if rt.Params.Method != nil {
		for _, p := range rt.Params.Method.Params {
			if device, ok := strings.CutSuffix(p.Name, "[n]"); ok { // a guest's other options refer to nothing
				names = append(names, device+"1")
			}
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return name == "node" })
}

var enumeration = regexp.MustCompile(`enumeration '([^,']*)`)

// complete gives each missing parameter the first value that the route's declaration accepts.
func complete(rt rest.Route, args rest.Args, guest string) rest.Args {
	defaults := map[string]string{
		"node": "n1", "vmid": guest, "storage": "nas", "newid": "888000002",
		"ipam": "pve", "vnet": "shared", "zone": "shared",
	}
	if rt.Method == http.MethodPost && !strings.Contains(rt.Pattern(), "{vmid}") &&
		slices.Contains(parametersOf(rt), "start") {
		defaults["vmid"] = "888000003" // it creates a guest
	}
	if !args.Has("pool") && rt.Method == http.MethodPost && slices.Contains(parametersOf(rt), "pool") {
		args["pool"] = poolB
	}
	for name := range rt.Params.Check(maps.Clone(args)) {
		if args.Has(name) {
			continue
		}
		for _, value := range []string{defaults[name], "first", "1", "scsi0", "192.0.2.1", userB, "22"} {
			if args[name] = value; value == "" {
				continue
			}
			wrong := rt.Params.Check(maps.Clone(args))[name]
			if first := enumeration.FindStringSubmatch(wrong); first != nil {
				args[name], wrong = first[1], ""
			}
			if wrong == "" {
				break
			}
		}
	}
	return args
}

// request sends one request as B, and checks the response, the log of its task and A's objects.
func (w *tenantFixture) request(rt rest.Route, args rest.Args) (code int) {
	form := url.Values{}
	for name, value := range args {
		form.Set(name, value)
	}
	_, pattern, _ := strings.Cut(rt.Pattern(), " ")
	path := placeholder.ReplaceAllStringFunc(pattern, func(segment string) string {
		name := strings.Trim(segment, "{}.")
		form.Del(name)
		return url.PathEscape(args[name])
	})
	before := w.Member.Cache.Snapshot()
	r := requestAs(w.t, w.api, userB, rt.Method, path, form)
	response := fmt.Sprint(r.Header(), r.Body)
	if r.Code == http.StatusOK && rt.Method != http.MethodGet {
		w.Settle()
		if upid := taskIn(r.Body.String()); upid != "" {
			response += w.send(userB, "GET /nodes/n1/tasks/"+url.PathEscape(upid)+"/log").Body.String()
		}
		w.checkStateOfA(fmt.Sprint(rt.Pattern(), " with ", args))
		w.checkNetworks(fmt.Sprint(rt.Pattern(), " with ", args))
		w.resetGuests(before)
	}
	sent := fmt.Sprint(args)
	for _, secret := range append([]string{marker}, w.secrets...) {
		if !strings.Contains(response, secret) || strings.Contains(sent, secret) || slices.Contains(w.known, secret) {
			continue
		}
		if regexp.MustCompile(regexp.QuoteMeta(secret) + `(\D|$)`).MatchString(response) {
			w.t.Errorf("%s with %v shows %q: %d %.600s", rt.Pattern(), args, secret, r.Code, response)
		}
	}
	return r.Code
}
