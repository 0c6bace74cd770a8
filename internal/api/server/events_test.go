package server_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func TestEventsAreFilteredByPrivileges(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nuser:ann@pve:1:\ntoken:ann@pve!tk:0:0:\n"+
		"acl:1:/vms/100:joe@pve:PVEVMUser:\nacl:1:/:ann@pve:PVEAuditor:\n")
	upid, after := startTask(t, n, "joe@pve!tk", "qmstart", 100, nil), fmt.Sprint(n.Member.Cache.Snapshot().Revision())
	for _, key := range []string{
		model.GuestConfigKey("n1", 100), model.GuestConfigKey("n1", 101), state.StorageCfgKey, model.NodePrefix + "n3",
		model.ConfigPrefix + "priv/token.cfg",
	} {
		n.Put(key, n.Get(key)+"\n")
	}
	end := n.Put(model.TaskPrefix+"n1",
		string(state.MustJSON([]model.TaskEvent{{UPID: upid}, {UPID: upid, Ended: true}})))
	joes := `"kind":"task","id":"` + upid + `"`
	for user, want := range map[string][]string{
		"joe@pve": {`"kind":"guest","id":"100"`, joes, joes},
		"ann@pve": {
			`"kind":"guest","id":"100"`, `"kind":"guest","id":"101"`, `"kind":"config","id":"storage.cfg"`,
			`"kind":"node","id":"n3"`, joes, joes,
		},
	} {
		for _, header := range []string{"Last-Event-ID: " + after, "X: "} {
			path := "GET /sauh/events"
			if header == "X: " {
				path += "?after=" + after
			}
			r := doRequest(t, srv, path, "Authorization: PVEAPIToken="+user+"!tk="+tokenSecret, header)
			var got []string
			for line := range strings.Lines(r.body) {
				if data, ok := strings.CutPrefix(line, "data: "); ok {
					_, data, _ = strings.Cut(data, `,"time":`)
					_, data, _ = strings.Cut(data, ",")
					data, _, _ = strings.Cut(data, `,"change"`)
					got = append(got, data)
				}
			}
			if diff := cmp.Diff(want, got); diff != "" ||
				!strings.HasSuffix(r.body, fmt.Sprintf("\n\nid: %d\n\n", end)) {
				t.Errorf("%s got %s\n%s", user, r.body, diff)
			}
		}
	}
	if r := doRequest(t, srv, "GET /sauh/events"); r.status != "401 No ticket" {
		t.Errorf("strangers: %s", r.status)
	}
	if r := doRequest(t, srv, "GET /sauh/events?after=x",
		"Authorization: PVEAPIToken=ann@pve!tk="+tokenSecret); !strings.HasPrefix(r.status, "400") {
		t.Errorf("after x: %s", r.status)
	}
}

func TestEventStreamsAreLimitedPerUser(t *testing.T) {
	srv := serve(t, demotest.New(t))
	for i := range 33 {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, srv.URL+api.Prefix+"/sauh/events",
			http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if ok := resp.StatusCode == http.StatusOK; ok != (i < 32) {
			t.Errorf("stream %d: %s", i, resp.Status)
		}
	}
}
