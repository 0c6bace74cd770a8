package client

import (
	"context"
	"encoding/base64"
	"errors"
	"io"
	"mime"
	"net/http"
	"net/url"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

func fileRestoreRequest(b Backup, action, path string) (string, url.Values) {
	return "/nodes/" + esc(b.Node) + "/storage/" + esc(b.Storage) + "/file-restore/" + action,
		values("volume", b.ID, "filepath", base64.StdEncoding.EncodeToString([]byte("/"+path)))
}

// BackupFiles lists a directory in a backup. It repeats the request while the node is still reading the backup.
func (c *Client) BackupFiles(ctx context.Context, b Backup, dir string) (rows []api.BackupFile, err error) {
	path, params := fileRestoreRequest(b, "list", dir)
	for {
		err := c.get(ctx, path, params, &rows)
		var refused *Error
		if !errors.As(err, &refused) || refused.Status != http.StatusServiceUnavailable ||
			!errors.Is(err, model.ErrBusy) {
			return rows, err
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

// Download is a file that is being received. If the transfer breaks, a read fails instead of reaching EOF.
type Download struct {
	io.ReadCloser
	// Name is the file name that the server suggests, and Size is -1 if it is not known.
	Name string
	Size int64
}

// DownloadFromBackup opens a file in a backup, or a directory as a zip archive. With asTar, either is a .tar.zst
// archive. The caller closes the download.
func (c *Client) DownloadFromBackup(ctx context.Context, b Backup, file string, asTar bool) (Download, error) {
	path, params := fileRestoreRequest(b, "download", file)
	if asTar {
		params.Set("tar", "1")
	}
	req, err := c.request(ctx, http.MethodGet, path, params)
	if err != nil {
		return Download{}, err
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return Download{}, c.connError(ctx, err)
	}
	if resp.StatusCode >= http.StatusBadRequest {
		defer resp.Body.Close()
		body, _ := io.ReadAll(resp.Body) // on error, the status line suffices
		return Download{}, responseError(resp, body)
	}
	_, disposition, _ := mime.ParseMediaType(resp.Header.Get("Content-Disposition")) // the name is only a hint
	return Download{ReadCloser: resp.Body, Name: disposition["filename"], Size: resp.ContentLength}, nil
}
