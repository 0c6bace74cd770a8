package vncshell

import (
	"bufio"
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"image"
	"io"
)

// Server message types (RFC 6143, section 7.6).
const (
	msgFramebufferUpdate  = 0
	msgSetColorMapEntries = 1
)

// tileWidth is the width of a ZRLE tile. A rectangle is one row of cells, which is less than a tile high.
const tileWidth = 64

// updater sends the cells that differ from what the client has. It keeps no framebuffer.
type updater struct {
	out     *bufio.Writer
	bounds  image.Rectangle
	shown   [][]cell // includes the partial cells at the right and bottom edges; a zero cell is unknown to the client
	strip   []rgb    // the pixels of one row of cells
	buf     []byte
	pointer bool // the client has the shape of the mouse pointer

	deflate    *zlib.Writer // one stream for the whole session
	compressed bytes.Buffer
}

// span is a run of cells in a row, from the column from up to but excluding the column to.
type span struct{ row, from, to int }

func newUpdater(client io.Writer, d Display) *updater {
	u := &updater{out: bufio.NewWriterSize(client, 32<<10), bounds: image.Rect(0, 0, d.Width, d.Height)}
	grid := u.cellsOf(u.bounds)
	for range grid.Dy() {
		u.shown = append(u.shown, make([]cell, grid.Dx()))
	}
	u.strip = make([]rgb, grid.Dx()*cellWidth*cellHeight)
	u.deflate, _ = zlib.NewWriterLevel(&u.compressed, zlib.BestSpeed) // the level is valid
	return u
}

// cellsOf returns the cells that an area of pixels touches.
func (u *updater) cellsOf(area image.Rectangle) image.Rectangle {
	r := area.Intersect(u.bounds)
	return image.Rect(r.Min.X/cellWidth, r.Min.Y/cellHeight,
		(r.Max.X+cellWidth-1)/cellWidth, (r.Max.Y+cellHeight-1)/cellHeight)
}

// update answers a request, unless nothing changed in its area.
func (u *updater) update(s *screen, r request) (sent bool, err error) {
	lost := u.cellsOf(r.lost)
	for _, row := range u.shown[lost.Min.Y:lost.Max.Y] {
		clear(row[lost.Min.X:lost.Max.X])
	}
	if r.colorMap {
		_, _ = u.out.Write(r.format.appendColorMap(nil)) // Flush reports the errors of all writes
	}
	spans := s.diff(u.shown, u.cellsOf(r.area))
	if len(spans) == 0 {
		return false, u.out.Flush()
	}
	header := []byte{msgFramebufferUpdate, 0}
	if r.encodings.cursor && !u.pointer {
		header, u.pointer = appendPointer(appendUint16s(header, len(spans)+1), r.format), true
	} else {
		header = appendUint16s(header, len(spans))
	}
	_, _ = u.out.Write(header)
	for _, sp := range spans {
		area := u.draw(sp)
		if r.encodings.zrle {
			u.writeZRLE(area, r.format.compactPacker())
		} else {
			u.buf = u.appendPixels(appendRectangle(u.buf[:0], area, encodingRaw), area, r.format.packer())
			_, _ = u.out.Write(u.buf)
		}
	}
	return true, u.out.Flush()
}

// draw paints a span into the strip, and returns its area on the display.
func (u *updater) draw(sp span) image.Rectangle {
	stride := len(u.strip) / cellHeight
	for column := sp.from; column < sp.to; column++ {
		c := u.shown[sp.row][column]
		for y, line := range c.mask() {
			for x, alpha := range line {
				u.strip[y*stride+column*cellWidth+x] = c.foreground.blend(c.background, alpha)
			}
		}
	}
	return image.Rect(sp.from*cellWidth, sp.row*cellHeight, sp.to*cellWidth, (sp.row+1)*cellHeight).Intersect(u.bounds)
}

// appendPixels appends an area of the row that is in the strip.
func (u *updater) appendPixels(b []byte, area image.Rectangle, p packer) []byte {
	stride := len(u.strip) / cellHeight
	for y := range area.Dy() {
		b = p.append(b, u.strip[y*stride:][area.Min.X:area.Max.X]...)
	}
	return b
}

// writeZRLE sends raw tiles, and leaves the compression to zlib.
func (u *updater) writeZRLE(area image.Rectangle, p packer) {
	const rawTile = 0
	u.buf = u.buf[:0]
	for x := area.Min.X; x < area.Max.X; x += tileWidth {
		tile := image.Rect(x, area.Min.Y, x+tileWidth, area.Max.Y).Intersect(area)
		u.buf = u.appendPixels(append(u.buf, rawTile), tile, p)
	}
	_, _ = u.deflate.Write(u.buf) // a bytes.Buffer does not fail
	_ = u.deflate.Flush()
	header := appendRectangle(u.buf[:0], area, encodingZRLE)
	_, _ = u.out.Write(binary.BigEndian.AppendUint32(header, uint32(u.compressed.Len())))
	_, _ = u.out.Write(u.compressed.Bytes())
	u.compressed.Reset()
}

func appendRectangle(b []byte, area image.Rectangle, encoding int32) []byte {
	b = appendUint16s(b, area.Min.X, area.Min.Y, area.Dx(), area.Dy())
	return binary.BigEndian.AppendUint32(b, uint32(encoding))
}

// appendPointer appends an I-beam as the mouse pointer. noVNC hides the pointer until it has a shape.
func appendPointer(b []byte, f pixelFormat) []byte {
	const width, serif, stem = 5, 0b11011000, 0b00100000
	mask := []byte{serif, stem, stem, stem, stem, stem, stem, stem, stem, stem, stem, stem, serif}
	hotspot := image.Pt(width/2, len(mask)/2)
	b = appendRectangle(b, image.Rect(0, 0, width, len(mask)).Add(hotspot), encodingCursor)
	for range width * len(mask) {
		b = f.packer().append(b, rgb{255, 255, 255})
	}
	return append(b, mask...)
}
