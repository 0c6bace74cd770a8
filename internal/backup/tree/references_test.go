package tree_test

import (
	"bytes"
	"os"
	"os/exec"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/testutil"
)

func TestContainerReferencesAreHiddenFromOtherReaders(t *testing.T) {
	root := testutil.Value(os.Open(t.TempDir()))(t)
	defer root.Close()
	files := map[string][]byte{backup.ContainerConfig: []byte("memory: 64\n"), backup.References: []byte(`{"a":"b=c"}`)}
	var archive bytes.Buffer
	testutil.Value(tree.Write(t.Context(), &archive, backup.Tree{Root: root}, files))(t)
	if diff := cmp.Diff(files, testutil.Value(tree.Files(bytes.NewReader(archive.Bytes())))(t)); diff != "" {
		t.Error(diff)
	}
	list := exec.Command("tar", "tf", "-")
	list.Stdin = &archive
	if got, err := list.CombinedOutput(); err != nil ||
		string(got) != "./etc/vzdump/pct.conf\n./etc/vzdump/pct.fw\n./\n" {
		t.Errorf("tar lists %q: %v", got, err)
	}
}
