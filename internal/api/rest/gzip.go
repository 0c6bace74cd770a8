package rest

import (
	"bytes"
	"compress/gzip"
	"net/http"
	"strings"
)

// smallest is from how many bytes on an answer is worth compressing: a packet.
const smallest = 1400

// packed is plain, or what compress makes of it for a client that takes that. Answers to changes stay as they are: they may have a secret beside something
// that another chose, which its compressed length would tell of.
func packed(h http.Header, r *http.Request, length int, plain, compress func() []byte) []byte {
	if r.Method != http.MethodGet || length < smallest {
		return plain()
	}
	h.Set("Vary", "Accept-Encoding")
	if !takesGzip(r.Header) {
		return plain()
	}
	h.Set("Content-Encoding", "gzip")
	return compress()
}

func gzipped(b []byte) []byte {
	var out bytes.Buffer
	z, _ := gzip.NewWriterLevel(&out, gzip.BestSpeed) // there is such a level
	_, _ = z.Write(b)                                 // into memory
	_ = z.Close()
	return out.Bytes()
}

func takesGzip(h http.Header) bool {
	for word := range strings.SplitSeq(strings.Join(h.Values("Accept-Encoding"), ","), ",") {
		name, quality, _ := strings.Cut(strings.ReplaceAll(word, " ", ""), ";q=")
		if name == "gzip" {
			return strings.Trim(quality, "0.") != "" || quality == ""
		}
	}
	return false
}
