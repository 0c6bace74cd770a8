package server_test

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

const archiveOf100 = "nas:backup/" + demotest.MiddleOf100

func fileRestore(node, action, volume, path string) string {
	query := url.Values{"volume": {volume}, "filepath": {base64.StdEncoding.EncodeToString([]byte(path))}}
	return "/nodes/" + node + "/storage/nas/file-restore/" + action + "?" + query.Encode()
}

func TestFileRestoreEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.AddBackups()
	const ct = demotest.ContainerBackup
	const list = "GET /nodes/n1/storage/nas/file-restore/list?volume="
	transcript(t, "filerestore", n, "\n"+strings.Join([]string{
		list + ct + "&filepath=/",
		list + ct + "&filepath=/etc!",
		"GET " + fileRestore("n1", "list", "backup/"+ct, "rootfs/../../rootfs/"),
		"GET " + fileRestore("n1", "list", "nas:backup/"+ct, "/rootfs/etc/hosts"),
		"GET " + fileRestore("n1", "list", "nas:backup/"+ct, "/rootfs/missing"),
		"GET " + fileRestore("n1", "list", "nas:backup/"+ct, "/a\x00"),
		"GET " + fileRestore("n1", "list", "ssd:backup/"+ct, "/"),
		"GET " + fileRestore("n1", "download", "nas:backup/pruned", "/rootfs"),
		"GET " + fileRestore("n1", "download", "nas:backup/"+demotest.ClusterBackup, "/"),
	}, "\n")+"\n")
}

func TestFileRestoreNeedsStorageOrGuestPrivileges(t *testing.T) {
	b, _ := newBackupFixture(t)
	const space, guest = "/storage/nas:Datastore.AllocateSpace", "/vms/100:VM.Backup"
	for _, action := range []string{"list", "download"} {
		for grants, refusal := range map[string]string{
			space + " " + guest: "", "/storage/nas:Datastore.Allocate": "", space + " /vms/101:VM.Backup": "VM.Backup",
			"/storage/nas:Datastore.Audit " + guest: "Permission check failed",
		} {
			b.grant(t, strings.Fields(grants))
			b.want(t, "joe@pve", "GET "+fileRestore("n1", action, archiveOf100, "/rootfs"), refusal, grants)
		}
	}
}

func TestSlowListingRequestsARetry(t *testing.T) {
	b, n := newBackupFixture(t)
	b.grant(t, nil)
	n.Fail("BackupFiles.List", context.DeadlineExceeded)
	got := sendAs(b.srv, access.Root, "GET", fileRestore("n1", "list", archiveOf100, "/"), "")
	if got.Code != http.StatusServiceUnavailable || got.Header().Get(api.KindHeader) != "busy" {
		t.Errorf("got %d %v", got.Code, got.Header())
	}
}

func TestAForwardedDownloadIsAnAttachmentAndFailsVisibly(t *testing.T) {
	n, holder, front := pair(t)
	n.AddBackups()
	n.Settle()
	get := func(path, options string) (http.Header, string, error) {
		resp, err := front.Client().Get(front.URL + api.Prefix + fileRestore("n2", "download", archiveOf100, path) +
			options)
		if err != nil {
			return nil, "", err
		}
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		if err == nil && resp.StatusCode != http.StatusOK {
			err = errors.New(resp.Status)
		}
		return resp.Header, string(body), err
	}
	cases := []struct{ path, options, extension, name string }{
		{"/rootfs/" + demotest.HostileName, "", "", `"<b>_a'___[2J_"`},
		{"/rootfs/etc", "", ".zip", "etc.zip"},
		{"/rootfs/etc", "&tar=1", ".tar.zst", "etc.tar.zst"},
	}
	for _, c := range cases {
		header, body, err := get(c.path, c.options)
		testutil.Must(t, err)
		if body != c.path+c.extension || header.Get("Content-Disposition") != "attachment; filename="+c.name ||
			header.Get("Content-Type") != "application/octet-stream" {
			t.Errorf("%q: got %q with %v", c.path, body, header)
		}
	}
	holder.Fail("BackupFiles.Download", errors.New("the last chunk is corrupt"))
	for _, c := range cases {
		if _, body, err := get(c.path, c.options); err == nil {
			t.Errorf("%q: a failed download ends normally after %q", c.path, body)
		}
	}
}
