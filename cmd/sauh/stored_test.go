package main

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/testutil"
)

// Each fixture holds the data that one release stored on a node. testdata/README.md describes them.
func TestDataStoredByEachReleaseOpens(t *testing.T) {
	if _, err := exec.LookPath("qemu-img"); err != nil {
		t.Skip("needs qemu-img")
	}
	for _, release := range []string{"7a71ea2", "c59fe8fb", "61c4f691"} {
		t.Run(release, func(t *testing.T) {
			if !inNamespaces(t) {
				return
			}
			responses := testutil.Value(os.ReadFile("testdata/" + release + ".jsonl"))(t)
			unpack(t, "testdata/"+release+".tar.gz")
			hasBackups := release != "7a71ea2" // that release has no containers either
			t.Run("node", func(t *testing.T) {
				c := startAgent(t)
				awaitQuorum(t, c)
				checkResponses(t, c, responses)
				checkCredentials(t)
				checkVolumes(t)
				if hasBackups {
					checkVMBackups(t, c)
					t.Run("containers", func(t *testing.T) { checkContainers(t, c) })
				}
			})
			if hasBackups {
				t.Run("configuration backup", checkConfigurationBackup)
			}
		})
	}
}

// checkResponses checks that the API still returns the responses recorded from the release. Objects may have gained
// fields.
func checkResponses(t *testing.T, c *client.Client, responses []byte) {
	for line := range bytes.Lines(responses) {
		var want struct {
			Path string
			Data any
		}
		testutil.Must(t, json.Unmarshal(line, &want))
		var got any
		get(t, c, want.Path, &got)
		if diff := cmp.Diff(want.Data, withoutNewFields(got, want.Data)); diff != "" {
			t.Errorf("GET %s (-release +now):\n%s", want.Path, diff)
		}
	}
}

// withoutNewFields deletes from a decoded JSON value the fields that old lacks, at any depth.
func withoutNewFields(value, old any) any {
	switch value := value.(type) {
	case map[string]any:
		fields, _ := old.(map[string]any)
		for name := range value {
			if field, ok := fields[name]; ok {
				withoutNewFields(value[name], field)
			} else {
				delete(value, name)
			}
		}
	case []any:
		elements, _ := old.([]any)
		for i := range min(len(value), len(elements)) {
			withoutNewFields(value[i], elements[i])
		}
	}
	return value
}

func checkCredentials(t *testing.T) {
	remote := func(header http.Header) *client.Client {
		// Not verified, because this machine's date may be outside the validity of the stored certificates.
		return client.New(client.Options{
			URL: "https://192.0.2.1:8006", TLS: &tls.Config{InsecureSkipVerify: true}, Header: header,
		})
	}
	var session struct {
		Ticket  string
		NeedTFA int
	}
	logIn := func(user, password string) error {
		form := url.Values{"username": {user}, "password": {password}}
		data, err := remote(nil).Call(t.Context(), http.MethodPost, "/access/ticket", form)
		if err != nil {
			return err
		}
		return json.Unmarshal(data, &session)
	}
	testutil.Must(t, logIn("joe@pve", "correct-horse"))
	secret := string(testutil.Value(os.ReadFile("/srv/token"))(t))
	for name, value := range map[string]string{
		"Cookie": "PVEAuthCookie=" + session.Ticket, "Authorization": "PVEAPIToken=joe@pve!ci=" + secret,
	} {
		var guests []struct{ VMID int }
		get(t, remote(http.Header{name: {value}}), "/cluster/resources?type=vm", &guests)
		if len(guests) != 1 || guests[0].VMID != 100 {
			t.Errorf("with its %s header, joe@pve sees the guests %v; want only 100", name, guests)
		}
	}
	if err := logIn("ann@pve", "correct-horse"); err != nil || session.NeedTFA != 1 {
		t.Errorf("ann@pve is not asked for the second factor: %v", err)
	}
	if refusal, ok := errors.AsType[*client.Error](logIn("joe@pve", "wrong")); !ok || refusal.Status != 401 {
		t.Errorf("a wrong password is not refused: %v", refusal)
	}
}

func checkVolumes(t *testing.T) {
	checkDisk(t, "100", "virtio0", "after the snapshot")
	checkDisk(t, "100", "virtio0", "before the snapshot", "--snapshot", "first")
	checkDisk(t, "100", "virtio1", "raw disk")
	checkDisk(t, "102", "virtio0", "template")
	checkDisk(t, "103", "virtio0", "replicated")
}

func checkVMBackups(t *testing.T, c *client.Client) {
	for _, storage := range []string{"nas", "repo"} {
		id := restore(t, c, storage, "100")
		checkDisk(t, id, "virtio0", "after the snapshot")
		checkDisk(t, id, "virtio1", "raw disk")
	}
	checkDisk(t, restore(t, c, "repo", "102"), "virtio0", "template")
}

func checkContainers(t *testing.T, c *client.Client) {
	if !testutil.Privileged() {
		t.Skip("needs root to restore a container")
	}
	for _, id := range []string{"200", restore(t, c, "nas", "200"), restore(t, c, "repo", "200")} {
		// `sauh ct mount` would need the guard (the node's self-fencing daemon), which this test does not run.
		volume := fmt.Sprintf("/srv/nas/images/%s/vm-%[1]s-disk-0.raw", id)
		got, err := exec.CommandContext(t.Context(), "debugfs", "-R", "cat /etc/motd", volume).Output()
		if string(got) != "root file system\n" {
			t.Errorf("/etc/motd of container %s has %q: %v", id, got, err)
		}
	}
}

// checkConfigurationBackup checks that a node without state can read the backup. A real restore would wait for the
// leases of lost nodes.
func checkConfigurationBackup(t *testing.T) {
	testutil.Must(t, os.RemoveAll("/var/lib/sauh"))
	startAgent(t)
	plan := sauh(t, "cluster", "restore", "/srv/cluster.gz", "--dry-run", "--output", "json")
	if !strings.Contains(plan, `"cluster": "stored"`) {
		t.Errorf("the plan does not match the stored cluster: %s", plan)
	}
}

// restore verifies a guest's only backup on a storage, restores it, and returns the ID of the new guest.
func restore(t *testing.T, c *client.Client, storage, guest string) string {
	t.Helper()
	var backups []struct{ VolID string }
	get(t, c, "/nodes/n1/storage/"+storage+"/content?content=backup&vmid="+guest, &backups)
	if len(backups) != 1 {
		t.Fatalf("guest %s has the backups %v on %s; want one", guest, backups, storage)
	}
	var id json.Number
	get(t, c, "/cluster/nextid", &id)
	sauh(t, "backup", "verify", backups[0].VolID)
	sauh(t, "backup", "restore", backups[0].VolID, id.String(), "--storage", "nas", "--unique")
	return id.String()
}

// checkDisk requires a disk to hold 1 MiB of lines with the text. flags are those of `sauh vm disk export`.
func checkDisk(t *testing.T, vm, disk, text string, flags ...string) {
	t.Helper()
	const size = 1 << 20
	file := filepath.Join(t.TempDir(), "disk.raw")
	sauh(t, append([]string{"vm", "disk", "export", vm, disk, file}, flags...)...)
	got := string(testutil.Value(os.ReadFile(file))(t))
	if got != strings.Repeat(text+"\n", size/len(text))[:size] {
		t.Errorf("%s of VM %s has %d bytes that begin with %.40q; want 1 MiB of %q", disk, vm, len(got), got, text)
	}
}

func get(t *testing.T, c *client.Client, pathAndQuery string, into any) {
	t.Helper()
	path, query, _ := strings.Cut(pathAndQuery, "?")
	data, err := c.Call(t.Context(), http.MethodGet, path, testutil.Value(url.ParseQuery(query))(t))
	if err != nil {
		t.Fatalf("GET %s: %v", pathAndQuery, err)
	}
	testutil.Must(t, json.Unmarshal(data, into))
}
