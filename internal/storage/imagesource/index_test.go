package imagesource

import (
	"errors"
	"testing"

	"sauh.dev/sauh/internal/core/catalog"
	"sauh.dev/sauh/internal/core/model"
)

func TestHTTPSIndexRejectsChecksumOverHTTP(t *testing.T) {
	const index = `{"images": [{"name": "a", "kind": "qemu", "url": "a.raw", "checksum-url": "HTTP://a.invalid/SUMS"}]}`
	for scheme, want := range map[string]error{"https": model.ErrInvalid, "HTTPS": model.ErrInvalid, "http": nil} {
		source := catalog.Source{Type: catalog.TypeIndex, URL: scheme + "://a.invalid/index.json"}
		if _, err := parse(source, []byte(index)); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", scheme, err, want)
		}
	}
}
