"""Numbers and texts at the edges of what commands take."""

INT_MAX = 2**63 - 1

INTEGERS = [0, 1, -1, 2, 3, 7, -5, 100, 2**31, 2**53 + 1, INT_MAX, INT_MAX - 1, -INT_MAX, -INT_MAX - 1]
NO_INTEGERS = ["", "x", "1.5", "1.0", " 1", "1 ", "+1", "01", "-0", "-", "1e3", "0x10", "1\0", INT_MAX + 1, -INT_MAX - 2]
# Their sums have no rounding error in binary.
FLOATS = [0, 1, -1, 17, "0.5", "-0.25", "10.50", "5.0e3", "125E-3", "+.5", "1.", "007", "-0", "-0.0", "1e+2"]
NO_FLOATS = ["", "x", " 1", "1 ", "1e", "1.2.3", "1,5", ".", "nan", "inf", "-inf", "+Infinity", "1\0", "1" * 6000]
TEXTS = ["", "a", "b", "hello", "Hello World", "grüße", b"\0", b"\xff\xfe\0", "a\r\nb", "x" * 1100, "OK", "nx"]
