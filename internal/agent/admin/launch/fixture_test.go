package launch_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/launch"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/testutil"
)

// catalog is a fake image catalog that has every image, on a storage that only root can see.
type catalog struct{}

func (catalog) Find(_ context.Context, name string, _ model.GuestKind) (api.Image, error) {
	levels := map[string]string{"rocky:9": "x86-64-v2", "rocky:10": "x86-64-v3"}
	return api.Image{Name: name, User: "debian", CPU: levels[name]}, nil
}

func (catalog) Ensure(_ context.Context, r images.Request, _ func(string, ...any)) (string, error) {
	if r.Kind == model.CT {
		return "cache:vztmpl/debian.tar", nil
	}
	return "cache:import/debian.raw", nil
}

// fixture is a node with the shared storage nas, the local storage disk, and the image cache.
type fixture struct {
	*agenttest.Node
	t          *testing.T
	service    *launch.Service
	nas, cache string
	// token is the API token with which requests are sent; "" is root.
	token string
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	testutil.NeedRoot(t)
	f := &fixture{Node: agenttest.NewNode(t), t: t, nas: t.TempDir(), cache: t.TempDir()}
	f.Put(state.StorageCfgKey, fmt.Sprintf("dir: disk\n\tpath %s\n\tcontent images\n\n"+
		"dir: nas\n\tpath %s\n\tcontent images,rootdir\n\tshared 1\n\ndir: cache\n\tpath %s\n\tcontent import,vztmpl\n",
		t.TempDir(), f.nas, f.cache))
	f.addNode("n1", 1)

	f.write("import/debian.raw", make([]byte, 1<<20))
	f.service = f.Member.Backend.Launcher.(*launch.Service)
	f.service.Images = catalog{}
	return f
}

func (f *fixture) addNode(name string, id int) {
	f.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{
		Name: name, ID: id, Votes: 1, Mgmt: fmt.Sprint("10.0.0.", id), MemoryMiB: 8192, CPUs: 4, Level: 1000,
	})))
	f.Put(model.LivePrefix+name, string(state.MustJSON(model.Live{BootID: "b-" + name, Epoch: 1, Seq: 1})))
}

func (f *fixture) write(name string, data []byte) {
	file := filepath.Join(f.cache, name)
	testutil.Must(f.t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, data, 0o644)))
}

// addNetworks stores guest networks with DHCP. The component that would create their bridges does not run.
func (f *fixture) addNetworks(names ...string) {
	var applied sdn.Applied
	for i, name := range names {
		gateway := netip.AddrFrom4([4]byte{127, 0, byte(i), 254})
		subnet := sdn.Subnet{Prefix: netip.PrefixFrom(gateway, 24).Masked(), Gateway: gateway}
		applied.Networks = append(applied.Networks,
			sdn.Network{Name: name, Zone: name, Type: sdn.VXLAN, Tag: i + 1, DHCP: true, Subnets: []sdn.Subnet{subnet}})
	}
	f.Put(sdn.AppliedKey, string(state.MustJSON(applied)))
	f.Put(sdn.StatusPrefix+"n1", string(state.MustJSON(sdn.Status{})))
}

// request sends a line such as "POST /pools poolid=class", whose parameters are separated by blanks.
func (f *fixture) request(line string, into any) error {
	words, form := strings.Fields(line), url.Values{}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		form.Add(name, value)
	}
	ctx := f.t.Context()
	if f.token == "" {
		ctx = rest.WithLocal(ctx)
	}
	body := strings.NewReader(form.Encode())
	r := httptest.NewRequestWithContext(ctx, words[0], "https://n1"+api.Prefix+words[1], body)
	if f.token != "" {
		r.Header.Set("Authorization", "PVEAPIToken="+f.token)
	}
	w := httptest.NewRecorder()
	if f.Member.Handler.ServeHTTP(w, r); w.Code != http.StatusOK {
		return fmt.Errorf("%d %s", w.Code, w.Body)
	}
	return json.Unmarshal(w.Body.Bytes(), &struct{ Data any }{into})
}

func (f *fixture) must(lines ...string) {
	f.t.Helper()
	for _, line := range lines {
		testutil.Must(f.t, f.request(line, new(any)))
	}
}

// launch waits for the task, and also returns its log.
func (f *fixture) launch(params string) (l api.Launched, log string, err error) {
	if err := f.request("POST /sauh/launch "+params, &l); err != nil {
		return l, "", err
	}
	err = f.Agent.Tasks.Wait(f.t.Context(), l.UPID)
	return l, f.log(l.UPID), err
}

func (f *fixture) mustLaunch(params string) api.Launched {
	f.t.Helper()
	l, _, err := f.launch(params)
	testutil.Must(f.t, err)
	return l
}

func (f *fixture) log(upid string) string {
	lines, _, _ := f.Agent.Tasks.TaskLog(f.t.Context(), upid, 0, 0)
	return fmt.Sprint(lines)
}

func (f *fixture) templates() (all []state.Guest) {
	f.Sync()
	for _, g := range f.Member.Guests.List() {
		if g.Config.Template() {
			all = append(all, g)
		}
	}
	return all
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}
