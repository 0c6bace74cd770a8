package webui_test

import (
	"net/http"
	"testing"
)

func TestLinksToAProxmoxVEConsoleOpenTheConsole(t *testing.T) {
	for link, want := range map[string]string{
		"/?console=kvm&novnc=1&vmid=100&vmname=web&node=n1&resize=off": "/guests/100/console",
		"/?console=kvm&xtermjs=1&vmid=101&node=n1":                     "/guests/101/console",
		"/?console=shell&xtermjs=1&vmid=0&node=n2":                     "/nodes/n2/shell",
		"/?console=kvm&novnc=1&vmid=web":                               "",
		"/?console=shell&node=a/b":                                     "",
	} {
		status := http.StatusFound
		if want == "" {
			status = http.StatusOK
		}
		if w := send(http.MethodGet, link); w.Code != status || w.Header().Get("Location") != want {
			t.Errorf("%s: got %d %q, want %d %q", link, w.Code, w.Header().Get("Location"), status, want)
		}
	}
}
