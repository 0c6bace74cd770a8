package storages_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestADownloadToAnExistingFileSucceedsOnlyWithItsChecksum(t *testing.T) {
	n := agenttest.NewNode(t)
	n.StorageFor("nas", "iso,import")
	files := n.Member.Backend.Files
	sumOf := func(text string) api.Checksum {
		return api.Checksum{Algorithm: "sha256", Value: fmt.Sprintf("%x", sha256.Sum256([]byte(text)))}
	}
	unreachable := api.Source{URL: "http://127.0.0.1:1/"}
	for _, f := range []storage.File{{Content: storage.ISO, Name: "a.iso"}, {Content: storage.Import, Name: "a.raw"}} {
		testutil.Must(t, n.Run(files.Upload(t.Context(), "nas", f, api.Checksum{}, strings.NewReader("image"))))
		testutil.Must(t, n.Run(files.Download(t.Context(), "nas", f, sumOf("image"), unreachable)))
		for _, sum := range []api.Checksum{{}, sumOf("another")} {
			err := n.Run(files.Download(t.Context(), "nas", f, sum, unreachable))
			if err == nil || !strings.Contains(err.Error(), "refusing to override existing file") {
				t.Errorf("%s with the checksum %q: %v", f.Name, sum.Value, err)
			}
		}
	}
}
