package daemons

import (
	"bufio"
	"encoding/binary"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

// serveOSD answers on an OSD's admin socket with a state, and sends the OSD's name to updated when it is told to fetch
// the map.
func serveOSD(t *testing.T, k *Supervisor, name, state string, updated chan<- string) {
	l := testutil.Value(
		new(net.ListenConfig).Listen(t.Context(), "unix", filepath.Join(k.sockets, "ceph-"+name+".asok")),
	)(t)
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			answer := `{"state": "` + state + `"}`
			if request, _ := bufio.NewReader(conn).ReadString(0); strings.Contains(request, `"get_latest_osdmap"`) {
				updated <- name
				answer = ""
			}
			_, _ = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(answer))), answer...))
			conn.Close()
		}
	}()
}

func TestOnlyOwnActiveOSDsThatAreMarkedDownFetchTheMap(t *testing.T) {
	k, _ := newSupervisor(t, "osd.0", "osd.1", "osd.2", "osd.3", "osd.5")
	t.Chdir(t.TempDir()) // keeps the socket paths short
	k.sockets = "."
	updated := make(chan string, 10)
	// osd.2 is stopped, and osd.4 is not managed by Sauh.
	for name, state := range map[string]string{
		"osd.0": "active", "osd.1": "booting", "osd.3": "active", "osd.4": "active", "osd.5": "active",
	} {
		serveOSD(t, k, name, state, updated)
	}
	dump := `{"osds": [{"osd": 0, "up": 1}, {"osd": 1, "up": 0}, {"osd": 2, "up": 0}, {"osd": 3, "up": 0}, {"osd": ` +
		`4, "up": 0}, {"osd": 5, "up": 0}]}`
	testutil.Must(t, k.Rejoin(t.Context(), []byte(dump)))
	var got []string
	for len(updated) > 0 {
		got = append(got, <-updated)
	}
	if diff := cmp.Diff([]string{"osd.3", "osd.5"}, got); diff != "" {
		t.Errorf("OSDs that fetched the map (-want +got):\n%s", diff)
	}
}
