package zfs

import (
	"bufio"
	"encoding/gob"
	"fmt"
	"io"
	"slices"
	"strings"
)

// This file has the fake's streams: the output of `zfs send` for one snapshot, and the handling of interruptions.

// stream is the header that precedes the content.
type stream struct {
	From, To string // guids
	Name     string // "tank/vm-100-disk-0@one"
	Snapshot zvol   // without its content
	Size, At int    // size of the content, and the offset at which it resumes
	data     []byte // received so far
}

func (z *openZFS) send(out io.Writer, args []string, volume string, s *zvol) string {
	from := ""
	if i := slices.Index(args, "-i"); i >= 0 {
		v, kind, name := z.zvols[volume], args[i+1][:1], args[i+1][1:]
		among := map[string][]*zvol{"@": v.Snaps, "#": v.Bookmarks}[kind]
		at := find(among, name)
		if at < 0 {
			return fmt.Sprintf("cannot open '%s%s': dataset does not exist", volume, args[i+1])
		}
		from = among[at].Props["guid"]
	}
	return writeStream(out, stream{From: from, To: s.Props["guid"], Name: volume + "@" + s.Name}, s)
}

func writeStream(out io.Writer, x stream, s *zvol) string {
	x.Snapshot, x.Size = zvol{Name: s.Name, Props: s.Props}, len(s.Data)
	if err := gob.NewEncoder(out).Encode(x); err != nil {
		return err.Error()
	}
	if _, err := out.Write(s.Data[x.At:]); err != nil {
		return err.Error()
	}
	return ""
}

func token(x *stream) string {
	return fmt.Sprintf("%s,%s,%s,%d", x.From, x.To, x.Name, x.At+len(x.data))
}

// sendRest is `zfs send -t`; with -n -v, it describes the token.
func (z *openZFS) sendRest(out io.Writer, verbose bool, token string) string {
	f := strings.Split(token, ",")
	if len(f) != 4 {
		return "cannot resume send: resume token is corrupt (invalid format)"
	}
	if verbose {
		fmt.Fprintf(out, "resume token contents:\nnvlist version: 0\n\ttoguid = %s\n\ttoname = %s\n", f[1], f[2])
		if f[0] != "" {
			fmt.Fprintf(out, "\tfromguid = %s\n", f[0])
		}
	}
	volume, _, _ := strings.Cut(f[2], "@")
	v := z.zvols[volume]
	at := -1
	if v != nil {
		at = slices.IndexFunc(v.Snaps, func(s *zvol) bool { return s.Props["guid"] == f[1] })
	}
	if at < 0 {
		return fmt.Sprintf("cannot resume send: '%s' used in the initial send no longer exists", f[2])
	}
	if verbose {
		return ""
	}
	x := stream{From: f[0], To: f[1], Name: f[2]}
	if _, err := fmt.Sscan(f[3], &x.At); err != nil {
		return "cannot resume send: resume token is corrupt"
	}
	return writeStream(out, x, v.Snaps[at])
}

// receive is `zfs receive -s`.
func (z *openZFS) receive(in io.Reader, name string, force bool) string {
	var x stream
	r := bufio.NewReader(in)
	if err := gob.NewDecoder(r).Decode(&x); err != nil {
		return "cannot receive: failed to read from stream"
	}
	v := z.zvols[name]
	switch {
	case x.At > 0 &&
		(v == nil || v.part == nil || token(v.part) != fmt.Sprintf("%s,%s,%s,%d", x.From, x.To, x.Name, x.At)):
		return "cannot receive resume stream: kernel modules must be upgraded to receive this stream."
	case x.At == 0 && v != nil && v.part != nil:
		return fmt.Sprintf("cannot receive: destination %s contains partially-complete state from \"zfs receive -s\".",
			name)
	case v != nil && x.From == "" && x.At == 0:
		return fmt.Sprintf("cannot receive new filesystem stream: destination '%s' exists", name)
	case x.From != "" && (v == nil || !force || v.Snaps[len(v.Snaps)-1].Props["guid"] != x.From):
		return "cannot receive incremental stream: most recent snapshot does not match incremental source"
	}
	data, err := io.ReadAll(r)
	if x.At > 0 {
		data = append(v.part.data, data...)
		x.At = 0
	}
	if v == nil {
		v = &zvol{Props: map[string]string{"type": "volume"}}
		z.zvols[name] = v
	}
	if x.data = data; err != nil || len(data) < x.Size {
		v.part, v.Props["receive_resume_token"] = &x, token(&x)
		return "cannot receive: checksum mismatch or incomplete stream.\nPartially received snapshot is saved."
	}
	s := x.Snapshot
	s.Data = data
	v.Snaps, v.part = append(v.Snaps, &s), nil
	delete(v.Props, "receive_resume_token")
	z.write(name, &s)
	return ""
}

func (z *openZFS) abort(name string) {
	v := z.zvols[name]
	v.part = nil
	delete(v.Props, "receive_resume_token")
	if len(v.Snaps) == 0 {
		delete(z.zvols, name)
	}
}

func (z *openZFS) bookmark(verb string, args []string, name string) string {
	volume, bookmark, _ := strings.Cut(name, "#")
	v := z.zvols[volume]
	at := find(v.Bookmarks, bookmark)
	switch {
	case verb == "destroy" && at >= 0:
		v.Bookmarks = slices.Delete(v.Bookmarks, at, at+1)
	case verb == "bookmark" && at < 0:
		_, snapshot, _ := strings.Cut(args[0], "@")
		v.Bookmarks = append(v.Bookmarks, &zvol{Name: bookmark, Props: v.Snaps[find(v.Snaps, snapshot)].Props})
	default:
		return fmt.Sprintf("cannot %s '%s'", verb, name)
	}
	return ""
}
