package vncshell

import (
	"fmt"
	"math/bits"
)

// rgb is a color with 8 bits per channel.
type rgb [3]uint8

// blend mixes c into background; alpha 255 is only c.
func (c rgb) blend(background rgb, alpha uint8) (mixed rgb) {
	for i := range c {
		mixed[i] = uint8((int(c[i])*int(alpha) + int(background[i])*int(255-alpha)) / 255)
	}
	return mixed
}

// pixelFormat is PIXEL_FORMAT of RFC 6143, section 7.4. Max and Shift are those of red, green and blue.
type pixelFormat struct {
	BitsPerPixel, Depth, BigEndian, TrueColor uint8
	Max                                       [3]uint16
	Shift                                     [3]uint8
	_                                         [3]byte
}

func defaultFormat() pixelFormat {
	return pixelFormat{
		BitsPerPixel: 32, Depth: 24, TrueColor: 1, Max: [3]uint16{255, 255, 255}, Shift: [3]uint8{16, 8, 0},
	}
}

// effective validates a client's format. For one with a color map, it sets the channels to those of the map that
// appendColorMap sends: 3 bits of red, 3 of green and 2 of blue.
func (f pixelFormat) effective() (pixelFormat, error) {
	if f.BitsPerPixel != 8 && f.BitsPerPixel != 16 && f.BitsPerPixel != 32 {
		return f, fmt.Errorf("%w: %d bits per pixel; use 8, 16 or 32", ErrProtocol, f.BitsPerPixel)
	}
	if f.TrueColor == 0 {
		f.Max, f.Shift = [3]uint16{7, 7, 3}, [3]uint8{5, 2, 0}
	}
	for i, channelMax := range f.Max {
		if bits.Len16(channelMax)+int(f.Shift[i]) > int(f.BitsPerPixel) {
			return f, fmt.Errorf("%w: a color channel does not fit into %d bits", ErrProtocol, f.BitsPerPixel)
		}
	}
	return f, nil
}

// appendColorMap appends a SetColorMapEntries message for an effective format.
func (f pixelFormat) appendColorMap(b []byte) []byte {
	const entries = 256
	b = appendUint16s(append(b, msgSetColorMapEntries, 0), 0, entries)
	for pixel := range entries {
		for i, channelMax := range f.Max {
			b = appendUint16s(b, (pixel>>f.Shift[i]&int(channelMax))*0xffff/int(channelMax))
		}
	}
	return b
}

// packer encodes colors as the pixels of a format.
type packer struct {
	format pixelFormat
	size   int // bytes per pixel
	drop   int // low bits that are left out
}

func (f pixelFormat) packer() packer { return packer{format: f, size: int(f.BitsPerPixel / 8)} }

// compactPacker encodes ZRLE's CPIXEL, which leaves out the unused byte of a 32-bit pixel.
func (f pixelFormat) compactPacker() packer {
	p := f.packer()
	if f.BitsPerPixel != 32 || f.Depth > 24 || f.TrueColor == 0 {
		return p
	}
	white := p.value(rgb{255, 255, 255})
	fitsLow, fitsHigh := white>>24 == 0, white&0xff == 0
	if fitsLow || fitsHigh {
		p.size = 3
	}
	if fitsHigh && (!fitsLow || f.BigEndian != 0) { // if both fit, the first three bytes are sent
		p.drop = 8
	}
	return p
}

func (p packer) value(c rgb) (v uint32) {
	for i, channel := range c {
		v |= (uint32(channel)*uint32(p.format.Max[i]) + 127) / 255 << p.format.Shift[i]
	}
	return v
}

func (p packer) append(b []byte, colors ...rgb) []byte {
	for _, c := range colors {
		v := p.value(c) >> p.drop
		for i := range p.size {
			if p.format.BigEndian != 0 {
				i = p.size - 1 - i
			}
			b = append(b, byte(v>>(8*i)))
		}
	}
	return b
}
