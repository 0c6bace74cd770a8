package storages_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/api"
)

func TestDownloadsUseTheProxyOfTheCluster(t *testing.T) {
	origin := httptest.NewServer(http.NotFoundHandler())
	defer origin.Close()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.String() != origin.URL+"/a.iso" || r.Header.Get("Proxy-Authorization") == "" {
			w.WriteHeader(http.StatusProxyAuthRequired)
		}
	}))
	defer proxy.Close()
	n := agenttest.NewNode(t)
	n.Put(state.DatacenterKey, "http_proxy: "+strings.Replace(proxy.URL, "//", "//ann:secret@", 1)+"/\n")
	files := storages.NewFiles(storages.FilesDeps{Storages: n.Member.Storages})
	if info, err := files.QuerySource(t.Context(), api.Source{URL: origin.URL + "/a.iso"}); err != nil ||
		info.Name != "a.iso" {
		t.Errorf("got %+v, %v", info, err)
	}
}
