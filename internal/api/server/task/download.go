package task

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api/rest"
)

// logRoute returns a page of lines or, with download, the whole log as a text file.
func (h *Handler) logRoute() rest.Route {
	rt := rest.OnNode("GET /nodes/{node}/tasks/{upid}/log", nil, rest.Count("start"), rest.Count("limit"),
		rest.Flag("download"))
	rt.Stream = func(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
		if c.Args.Bool("download") {
			return h.download(w, r, c)
		}
		page, err := h.taskLog(r.Context(), c)
		if err != nil {
			return err
		}
		return rest.Reply(w, r, page)
	}
	return rt
}

// downloadTimeout bounds each write to a client that does not read.
const downloadTimeout = 30 * time.Second

func (h *Handler) download(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	if c.Args.Has("start") || c.Args.Has("limit") {
		return rest.InvalidParam("download", "cannot be combined with start or limit")
	}
	t, err := h.task(r.Context(), c)
	if err != nil {
		return err
	}
	lines, _, err := h.of(c).TaskLog(r.Context(), t.UPID, 0, 0)
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, l := range lines {
		text.WriteString(l.T + "\n")
	}
	name := fmt.Sprintf("task-%s-%s-%s-%s",
		t.Node, t.Type, t.ID, time.Unix(t.Start, 0).UTC().Format("20060102T150405Z"))
	name = regexp.MustCompile(`[^A-Za-z0-9]+`).ReplaceAllString(name, "-")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Disposition", `attachment; filename="`+name+`.log"`)
	_, _ = io.WriteString(rest.WithWriteTimeout(w, downloadTimeout), text.String()) // fails if the client has gone
	return nil
}
