package configfs

import "testing"

// Provided implements Provider.
func (m *memory) Provided(path string) []byte {
	return map[string][]byte{"nodes/n1/provided.pem": []byte("provided\n")}[path]
}

func TestAProvidedFileIsUnlistedAndCanBeReplaced(t *testing.T) {
	p := newFixture(t)
	if got := p.sh("cat local/provided.pem; ls local/"); got != "provided\nlxc\nqemu-server\n" {
		t.Errorf("got %q", got)
	}
	p.sh("echo new >.new && cp .new local/provided.pem")
	p.want("nodes/n1/provided.pem", "new\n")
	if got := p.sh("cat local/provided.pem; rm local/provided.pem; cat local/provided.pem"); got != "new\nprovided\n" {
		t.Errorf("got %q", got)
	}
}
