package rest

import (
	"bytes"
	"compress/gzip"
	"net/http"
	"strings"
)

// minCompressSize is the smallest response worth compressing: about one packet.
const minCompressSize = 1400

// maybeCompress returns the compressed body if the client accepts gzip, and otherwise the plain one. Only GET responses
// are compressed: others may have a secret next to attacker-chosen text, which the compressed length would leak.
func maybeCompress(h http.Header, r *http.Request, length int, plain, compress func() []byte) []byte {
	if r.Method != http.MethodGet || length < minCompressSize {
		return plain()
	}
	h.Set("Vary", "Accept-Encoding")
	if !acceptsGzip(r.Header) {
		return plain()
	}
	h.Set("Content-Encoding", "gzip")
	return compress()
}

func gzipped(b []byte) []byte {
	var out bytes.Buffer
	z, _ := gzip.NewWriterLevel(&out, gzip.BestSpeed) // the level is valid
	_, _ = z.Write(b)                                 // writes to memory cannot fail
	_ = z.Close()
	return out.Bytes()
}

func acceptsGzip(h http.Header) bool {
	for word := range strings.SplitSeq(strings.Join(h.Values("Accept-Encoding"), ","), ",") {
		name, quality, _ := strings.Cut(strings.ReplaceAll(word, " ", ""), ";q=")
		if name == "gzip" {
			return strings.Trim(quality, "0.") != "" || quality == ""
		}
	}
	return false
}
