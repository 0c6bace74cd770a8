package rest

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
)

// The web interface of Proxmox VE and what was copied from it ask below /api2/extjs. The paths, parameters and rights are those of /api2/json; the answers say
// in their body whether it went well, and have the status 200 where it did not, too. Whoever has not logged in gets his 401 all the same, by which it knows.

type extjsKey struct{}

// extjsAsJSON is a request below /api2/extjs as one below [Prefix], marked for its answer.
func extjsAsJSON(r *http.Request) *http.Request {
	out, u := r.WithContext(context.WithValue(r.Context(), extjsKey{}, true)), *r.URL
	u.Path, u.RawPath = strings.Replace(u.Path, "extjs", "json", 1), strings.Replace(u.RawPath, "extjs", "json", 1)
	out.URL = &u
	return out
}

func wantsExtjs(r *http.Request) bool {
	wants, _ := r.Context().Value(extjsKey{}).(bool)
	return wants
}

// succeeded is an answer below Prefix in the other form; b stays as it is.
func succeeded(b []byte) []byte {
	return slices.Concat(bytes.TrimSuffix(b, []byte("}")), []byte(`,"success":1}`))
}

// upstreamExtjs gives another node's answer that form: nodes are always asked below api.Prefix.
func upstreamExtjs(resp *http.Response) error {
	if resp.StatusCode != http.StatusOK || !strings.HasPrefix(resp.Header.Get("Content-Type"), "application/json") {
		return nil
	}
	b, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil {
		return err
	}
	b = succeeded(b)
	resp.Body, resp.ContentLength = io.NopCloser(bytes.NewReader(b)), int64(len(b))
	resp.Header.Set("Content-Length", strconv.Itoa(len(b)))
	return nil
}
