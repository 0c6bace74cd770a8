package demotest

import (
	"context"
	"crypto/sha512"
	"encoding/base64"
	"fmt"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/storage/imagesource/imagetest"
	"sauh.dev/sauh/internal/testutil"
)

// Template is the container template that [Node.AddImageSources] publishes.
const Template = "debian-13-standard_13.6-1_amd64.tar.zst"

// AddImageSources adds two signed sources on a local server: site has debian:13 for VMs and alpine:3.24 for containers,
// and templates has [Template].
func (n *Node) AddImageSources() *imagetest.Publisher {
	n.T.Helper()
	p := imagetest.New(n.T)
	p.Publish(
		catalog.Image{
			Name: "debian:13", Kind: catalog.VM, User: "debian", URL: "a.raw", Checksum: p.Put("a.raw", "disk"),
		},
		catalog.Image{
			Name: "alpine:3.24", Kind: "lxc", User: "root", URL: "a.tar.xz", Checksum: p.Put("a.tar.xz", "root"),
		},
	)
	p.Put("system/"+Template, "template")
	p.PutSigned("aplinfo.dat", fmt.Sprintf("Package: debian-13-standard\nVersion: 13.6-1\nType: lxc\nOS: debian-13\n"+
		"Section: system\nArchitecture: amd64\nLocation: system/%s\nsha512sum: %x\nDescription: Debian\n", Template,
		sha512.Sum512([]byte("template"))))
	for _, s := range [][3]string{
		{"site", catalog.TypeIndex, "index.json"}, {"templates", catalog.TypeAplinfo, "aplinfo.dat"},
	} {
		settings := map[string]string{"url": p.URL + "/" + s[2], "key": base64.StdEncoding.EncodeToString(p.Key)}
		testutil.Must(n.T, n.Member.Images.AddImageSource(n.T.Context(), s[0], s[1], settings))
	}
	n.Sync()
	return p
}

type images = api.Images // embedded under another name than that of its method

// registry takes the place of OCI registries.
type registry struct {
	images
	n *Node
}

func (r registry) RegistryTags(_ context.Context, repository string) ([]string, error) {
	return []string{"1.0", "latest"}, r.n.record("Images.RegistryTags", "%s", repository)
}

func (r registry) PullFromRegistry(ctx context.Context, storage, reference, file string) (string, error) {
	return r.n.task(ctx, "ociregistrypull", "Images.PullFromRegistry", "%s %s as %s", storage, reference, file)
}
