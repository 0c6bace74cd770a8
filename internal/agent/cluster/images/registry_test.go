package images_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"syscall"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/template"
	"sauh.dev/sauh/internal/testutil"
)

// startRegistry runs Debian's docker-registry on loopback, with its data in dir.
func startRegistry(t *testing.T) (address, dir string) {
	if _, err := exec.LookPath("docker-registry"); err != nil {
		t.Skip("docker-registry is not installed; run `sudo make test`")
	}
	dir = t.TempDir()
	config := filepath.Join(dir, "config.yml")
	testutil.Must(t, os.WriteFile(config, fmt.Appendf(nil,
		"version: 0.1\nstorage: {filesystem: {rootdirectory: %q}}\nhttp: {addr: '127.0.0.1:0'}\n", dir), 0o600))
	cmd := exec.CommandContext(t.Context(), "docker-registry", "serve", config)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	log := testutil.Value(cmd.StderrPipe())(t)
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	listening := regexp.MustCompile(`listening on (127\.0\.0\.1:\d+)`)
	for lines := bufio.NewScanner(log); lines.Scan(); {
		if m := listening.FindStringSubmatch(lines.Text()); m != nil {
			go io.Copy(io.Discard, log)
			return m[1], dir
		}
	}
	t.Fatal("docker-registry exited")
	return "", ""
}

func imageFor(t *testing.T, architecture string) mutate.IndexAddendum {
	image := testutil.Value(random.Image(1024, 2))(t)
	config := testutil.Value(image.ConfigFile())(t)
	config.OS, config.Architecture, config.Config.Cmd = "linux", architecture, []string{"/" + architecture}
	return mutate.IndexAddendum{
		Add: testutil.Value(mutate.ConfigFile(image, config))(t), Platform: config.Platform(),
	}
}

func TestAnImageFromARegistryBecomesATemplate(t *testing.T) {
	address, data := startRegistry(t)
	s, ctx, repo := newFixture(t), t.Context(), address+"/team/app"
	native := imageFor(t, runtime.GOARCH)
	index := mutate.AppendManifests(empty.Index, imageFor(t, "s390x"), native)
	testutil.Must(t, remote.WriteIndex(testutil.Value(name.NewTag(repo+":1.0"))(t), index))

	if tags, err := s.images.RegistryTags(ctx, repo); !slices.Equal(tags, []string{"1.0"}) {
		t.Errorf("the tags are %v: %v", tags, err)
	}
	_, err := s.images.RegistryTags(ctx, address+"/none")
	testutil.WantErrorWith(t, err, model.ErrNotFound, "the registry has no")
	pull := func(tag, file string) error { return s.Run(s.images.PullFromRegistry(ctx, "nas", repo+tag, file)) }
	wantFailure(t, pull(":2.0", "app.tar"), "check the name and the tag")
	testutil.Must(t, pull(":1.0", "app.tar"))
	wantFailure(t, pull(":1.0", "app.tar"), "refusing to override")

	layer := testutil.Value(native.Add.(v1.Image).Manifest())(t).Layers[1].Digest.Hex
	blob := filepath.Join(data, "docker/registry/v2/blobs/sha256", layer[:2], layer, "data")
	damaged := testutil.Value(os.ReadFile(blob))(t)
	damaged[100]++
	testutil.Must(t, os.WriteFile(blob, damaged, 0o600))
	wantFailure(t, pull(":1.0", "damaged.tar"), "error verifying sha256 checksum")
	s.wantFiles(1)

	if os.Geteuid() != 0 {
		t.Skip("unpacking the template requires root")
	}
	root := testutil.Value(os.Open(t.TempDir()))(t)
	defer root.Close()
	info, err := template.Unpack(ctx, filepath.Join(s.dir, "template/cache/app.tar"), root, template.Options{})
	files, _ := os.ReadDir(root.Name())
	if err != nil || !slices.Equal(info.Entrypoint, []string{"/" + runtime.GOARCH}) || len(files) != 2 {
		t.Errorf("the template has %+v and %v: %v", info, files, err)
	}
}
