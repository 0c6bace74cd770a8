package vncshell_test

import (
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"image"
	"io"
	"net"
	"testing"
	"testing/synctest"

	"sauh.dev/sauh/internal/api/vncshell"
	"sauh.dev/sauh/internal/testutil"
)

// The size of a character.
const cw, ch = 9, 17

type terminal struct{ net.Conn }

func (terminal) Resize(uint16, uint16) error { return nil }

// viewer is an RFB client that shares no code with the server. It also holds the program's end of the terminal. Use it
// in a synctest bubble.
type viewer struct {
	t             *testing.T
	conn, program net.Conn
	done          chan error
	bounds        image.Rectangle
	pixels        map[image.Point]string // as they were sent
	pixelSize     int
	colorMap      [][3]uint16
	hasPointer    bool
	compressed    bytes.Buffer
	inflate       io.Reader
}

func connect(t *testing.T, width, height int) *viewer {
	conn, client := net.Pipe()
	program, pty := net.Pipe()
	v := &viewer{t: t, conn: conn, program: program, done: make(chan error, 1), pixelSize: 4}
	go func() {
		v.done <- vncshell.Serve(client, terminal{pty}, vncshell.Display{Name: "n1", Width: width, Height: height})
		close(v.done)
	}()
	t.Cleanup(func() { conn.Close(); testutil.Must(t, <-v.done) })
	v.send(uint8(1))
	var init struct {
		Width, Height uint16
		Format        [16]byte
		Name          [6]byte
	}
	v.read(&init)
	if string(init.Format[:]) != rgb888 || string(init.Name[:]) != "\x00\x00\x00\x02n1" {
		t.Fatalf("ServerInit is %+v", init)
	}
	v.bounds, v.pixels = image.Rect(0, 0, int(init.Width), int(init.Height)), map[image.Point]string{}
	return v
}

const rgb888 = "\x20\x18\x00\x01\x00\xff\x00\xff\x00\xff\x10\x08\x00\x00\x00\x00"

func (v *viewer) send(fields ...any) {
	for _, f := range fields {
		testutil.Must(v.t, binary.Write(v.conn, binary.BigEndian, f))
	}
}

func (v *viewer) read(into any) { testutil.Must(v.t, binary.Read(v.conn, binary.BigEndian, into)) }

func (v *viewer) print(output string) {
	testutil.Value(io.WriteString(v.program, output))(v.t)
	synctest.Wait()
}

// press presses the keys in order, and releases them.
func (v *viewer) press(keys ...uint32) {
	for _, down := range []byte{1, 0} {
		for _, key := range keys {
			v.send([]byte{4, down, 0, 0}, key)
		}
	}
}

func (v *viewer) expectInput(want string) {
	v.t.Helper()
	got := make([]byte, len(want))
	if _, err := io.ReadFull(v.program, got); err != nil || string(got) != want {
		v.t.Fatalf("the program read %q, %v; want %q", got, err, want)
	}
}

func (v *viewer) request(incremental bool, r image.Rectangle) {
	v.send(uint8(3), incremental, []uint16{uint16(r.Min.X), uint16(r.Min.Y), uint16(r.Dx()), uint16(r.Dy())})
}

// refresh requests and reads the changes of the whole display.
func (v *viewer) refresh() []image.Rectangle {
	v.request(true, v.bounds)
	return v.update()
}

// update reads messages up to the next update, and returns its rectangles.
func (v *viewer) update() (areas []image.Rectangle) {
	var head struct {
		Kind, _ uint8
		Count   uint16
	}
	if v.read(&head); head.Kind == 1 {
		v.read(&head.Count)
		v.colorMap = make([][3]uint16, head.Count)
		v.read(v.colorMap)
		return v.update()
	}
	for range head.Count {
		var r struct {
			X, Y, W, H uint16
			Encoding   int32
		}
		v.read(&r)
		area := image.Rect(int(r.X), int(r.Y), int(r.X+r.W), int(r.Y+r.H))
		switch r.Encoding {
		case 0:
			v.readPixels(v.conn, area)
		case 16:
			v.readZRLE(area)
		case -239:
			v.read(make([]byte, (4*area.Dx()+(area.Dx()+7)/8)*area.Dy()))
			v.hasPointer = true
			continue
		default:
			v.t.Fatalf("encoding %d", r.Encoding)
		}
		if !area.In(v.bounds) {
			v.t.Fatalf("%v is outside the display", area)
		}
		areas = append(areas, area)
	}
	return areas
}

func (v *viewer) readPixels(from io.Reader, area image.Rectangle) {
	data := make([]byte, area.Dx()*area.Dy()*v.pixelSize)
	testutil.Value(io.ReadFull(from, data))(v.t)
	for i := range area.Dx() * area.Dy() {
		v.pixels[area.Min.Add(image.Pt(i%area.Dx(), i/area.Dx()))] = string(data[i*v.pixelSize:][:v.pixelSize])
	}
}

func (v *viewer) readZRLE(area image.Rectangle) {
	var length uint32
	v.read(&length)
	testutil.Value(io.CopyN(&v.compressed, v.conn, int64(length)))(v.t)
	if v.inflate == nil {
		v.inflate = testutil.Value(zlib.NewReader(&v.compressed))(v.t)
	}
	for y := area.Min.Y; y < area.Max.Y; y += 64 {
		for x := area.Min.X; x < area.Max.X; x += 64 {
			var subencoding [1]byte
			if _, err := io.ReadFull(v.inflate, subencoding[:]); err != nil || subencoding[0] != 0 {
				v.t.Fatalf("tile type %d, %v", subencoding, err)
			}
			v.readPixels(v.inflate, image.Rect(x, y, x+64, y+64).Intersect(area))
		}
	}
}

// cell returns the pixels of a character.
func (v *viewer) cell(column, row int) (pixels string) {
	for i := range cw * ch {
		pixels += v.pixels[image.Pt(column*cw+i%cw, row*ch+i/cw)]
	}
	return pixels
}
