package agent_test

import (
	"compress/gzip"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/inventory"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// changingCluster is a cluster that changes randomly between requests.
type changingCluster struct {
	*largeCluster
	*rand.Rand
	nodeOf map[model.VMID]string // the node of each guest
}

// The list caches unchanged entries. After each of many changes, it must equal that of a fresh server, for every user.
func TestCachedResourceListEqualsFreshOne(t *testing.T) {
	const nodes, count = 4, 40
	seed := testutil.Seed(t)
	c := &changingCluster{newLargeCluster(t, nodes, count), rand.New(rand.NewPCG(seed, 0)), map[model.VMID]string{}}
	for i := range count {
		c.nodeOf[model.MinVMID+model.VMID(i)] = simNode(1 + i%nodes)
	}
	users := []string{"mon@pve!tk", "some@pve!tk", "few@pve!tk"}
	testutil.Must(t, c.Member.Backend.Access.UpdateAccessDB(t.Context(), func(b *access.Database) error {
		for _, user := range users[1:] {
			name, _, _ := strings.Cut(user, "!")
			b.Users[name] = &access.User{Enabled: true, Tokens: map[string]*access.Token{"tk": {}}}
			b.Secrets[user] = access.HashToken(simSecret)
		}
		return b.AddPool("web", "")
	}))
	c.grant("/pool/web", "some@pve", "PVEAuditor")
	kept, _ := c.Member.Backend.Guests.(agent.Guests)
	steps := 100
	if testing.Short() { // each step builds a whole API server
		steps = 30
	}
	for step := range steps {
		what := c.change()
		fresh := c.Member.Backend
		fresh.Guests = agent.Guests{
			Inventory: inventory.New(kept.Inventory.Deps), Provisioner: kept.Provisioner, Source: kept.Source,
		}
		uncached := server.New(fresh, server.Options{})
		for _, user := range users {
			got, want := c.listedGuests(c.Member.Handler, user, "gzip"), c.listedGuests(uncached, user, "")
			if diff := cmp.Diff(want, got); diff != "" {
				t.Fatalf("seed %d, step %d: %s sees after %s (-fresh +cached):\n%s", seed, step, user, what, diff)
			}
			if diff := cmp.Diff(c.permittedGuests(user), vmids(got)); diff != "" {
				t.Fatalf("seed %d, step %d: the guests that %s sees after %s (-permitted +listed):\n%s",
					seed, step, user, what, diff)
			}
		}
	}
}

// change makes one random change and describes it.
func (c *changingCluster) change() string {
	all := make([]model.VMID, 0, len(c.nodeOf))
	for id := range c.nodeOf {
		all = append(all, id)
	}
	slices.Sort(all)
	id := all[c.IntN(len(all))]
	node, other := c.nodeOf[id], simNode(1+c.IntN(4))
	file := fmt.Sprintf("name: g%d\nmemory: %d\ntags: t%d\n", c.IntN(100), 512*(1+c.IntN(8)), c.IntN(3))
	switch c.IntN(9) {
	case 0:
		c.reportGuest(node, id, &model.Guest{
			VMID: id, Node: node, Name: "new", Status: "running", PID: 7, MemoryMiB: 512, Uptime: c.Int64N(1e6),
		})
		c.Put(model.GuestConfigKey(node, id), file)
		return fmt.Sprintf("guest %s on %s was changed", id, node)
	case 1:
		id = all[len(all)-1] + 1 + model.VMID(c.IntN(3))
		c.Put(model.GuestConfigKey(other, id), file)
		c.nodeOf[id] = other
		return fmt.Sprintf("guest %s was created on %s", id, other)
	case 2:
		c.reportGuest(node, id, nil)
		c.Delete(model.GuestConfigKey(node, id))
		delete(c.nodeOf, id)
		return fmt.Sprintf("guest %s on %s was destroyed", id, node)
	case 3:
		if other == node {
			return "nothing"
		}
		c.reportGuest(node, id, nil)
		c.reportGuest(other, id, &model.Guest{VMID: id, Node: other, Name: "moved", Status: "running", PID: 8})
		c.commit([]store.Op{
			store.Delete(model.GuestConfigKey(node, id)), store.Put(model.GuestConfigKey(other, id), []byte(file)),
		})
		c.Sync()
		c.nodeOf[id] = other
		return fmt.Sprintf("guest %s moved from %s to %s", id, node, other)
	case 4:
		c.Put(state.HAResourcesKey, fmt.Sprintf("vm: %s\n\tstate %s\n", id, []string{"started", "stopped"}[c.IntN(2)]))
		return fmt.Sprintf("HA has guest %s alone", id)
	case 5:
		c.editUsers(func(b *access.Database) error {
			if b.PoolOf(id) != "" {
				return nil
			}
			return b.AddToPool("web", []model.VMID{id}, nil, false)
		})
		return fmt.Sprintf("guest %s is in a pool", id)
	case 6:
		c.editUsers(func(b *access.Database) error {
			if b.PoolOf(id) == "" {
				return nil
			}
			return b.RemoveFromPool("web", []model.VMID{id}, nil)
		})
		return fmt.Sprintf("guest %s is in no pool", id)
	case 7:
		role := []string{"PVEAuditor", "NoAccess"}[c.IntN(2)]
		c.grant("/vms/"+id.String(), []string{"mon@pve", "some@pve", "few@pve"}[c.IntN(3)], role)
		return fmt.Sprintf("a user got %s on guest %s", role, id)
	default:
		// so that the nodes are sometimes polled between two changes
		time.Sleep(time.Duration(c.IntN(200)) * time.Millisecond)
		return "a while"
	}
}

func (c *changingCluster) editUsers(f func(*access.Database) error) {
	c.T.Helper()
	testutil.Must(c.T, c.Member.Backend.Access.UpdateAccessDB(c.T.Context(), f))
}

func (c *changingCluster) grant(path, user, role string) {
	c.T.Helper()
	c.editUsers(func(b *access.Database) error {
		return b.Grant(b.Privileges(access.Root), access.ACLChange{
			Path: path, Users: []string{user}, Roles: []string{role}, Propagate: true,
		})
	})
}

// reportGuest makes a node report the status g for a guest, or nothing if g is nil.
func (c *changingCluster) reportGuest(node string, id model.VMID, g *model.Guest) {
	c.T.Helper()
	c.mu.Lock()
	text := c.responses[node+" guests"]
	c.mu.Unlock()
	if text == nil {
		return // this node, where nothing runs
	}
	var said peer.Response[[]model.Guest]
	testutil.Must(c.T, json.Unmarshal(text, &said))
	list := slices.DeleteFunc(said.Data, func(g model.Guest) bool { return g.VMID == id })
	if g != nil {
		list = append(list, *g)
	}
	c.setGuests(node, list)
}

var (
	netinField = regexp.MustCompile(`"netin":\d+`)
	vmidField  = regexp.MustCompile(`"vmid":(\d+)`)
)

// listedGuests returns the rows that a user gets, without the volatile fields.
func (c *changingCluster) listedGuests(h http.Handler, user, encoding string) []string {
	c.T.Helper()
	r := httptest.NewRequestWithContext(c.T.Context(), http.MethodGet, "https://n1/api2/json/cluster/resources?type=vm",
		http.NoBody)
	r.Header.Set("Authorization", "PVEAPIToken="+user+"="+simSecret)
	r.Header.Set("Accept-Encoding", encoding)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	body := io.Reader(w.Body)
	if w.Header().Get("Content-Encoding") == "gzip" {
		z, err := gzip.NewReader(w.Body)
		testutil.Must(c.T, err)
		z.Multistream(false) // as many clients do
		body = z
	}
	b, err := io.ReadAll(body)
	testutil.Must(c.T, err)
	if w.Code != http.StatusOK || w.Body.Len() > 0 {
		c.T.Fatalf("the response is %d %s, followed by %d more bytes", w.Code, b, w.Body.Len())
	}
	var answer struct{ Data []json.RawMessage }
	testutil.Must(c.T, json.Unmarshal(b, &answer))
	rows := []string{}
	for _, row := range answer.Data {
		rows = append(rows, netinField.ReplaceAllString(string(row), ""))
	}
	return rows
}

func vmids(rows []string) []string {
	out := []string{}
	for _, row := range rows {
		out = append(out, vmidField.FindStringSubmatch(row)[1])
	}
	slices.Sort(out)
	return out
}

func (c *changingCluster) permittedGuests(user string) []string {
	c.T.Helper()
	db, err := c.Member.Backend.Access.AccessDB()
	testutil.Must(c.T, err)
	out := []string{}
	for id := range c.nodeOf {
		if db.Privileges(user).Has("/vms/"+id.String(), "VM.Audit") {
			out = append(out, id.String())
		}
	}
	slices.Sort(out)
	return out
}
