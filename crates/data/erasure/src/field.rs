//! Arithmetic in GF(2^8). Addition is XOR.

/// The low byte of x^8 + x^4 + x^3 + x^2 + 1.
const POLYNOMIAL: u8 = 0x1d;

/// The products of one factor with each low nibble, and with each high nibble.
pub(crate) type Nibbles = [[u8; 16]; 2];

/// The nibble product tables, indexed by factor.
pub(crate) static NIBBLES: [Nibbles; 256] = {
    let (mut tables, mut at) = ([[[0; 16]; 2]; 256], 0);
    while at < 256 * 16 {
        let (factor, nibble) = (at / 16, at % 16);
        tables[factor][0][nibble] = multiply_bits(factor as u8, nibble as u8);
        tables[factor][1][nibble] = multiply_bits(factor as u8, (nibble as u8) << 4);
        at += 1;
    }
    tables
};

const fn multiply_bits(mut a: u8, mut b: u8) -> u8 {
    let mut product = 0;
    while b > 0 {
        product ^= a * (b & 1);
        (a, b) = ((a << 1) ^ ((a >> 7) * POLYNOMIAL), b >> 1);
    }
    product
}

pub(crate) fn multiply(a: u8, b: u8) -> u8 {
    let [low, high] = &NIBBLES[usize::from(a)];
    low[usize::from(b & 15)] ^ high[usize::from(b >> 4)]
}

/// `a` to the power of 254, which is its inverse unless it is 0.
pub(crate) fn invert(a: u8) -> u8 {
    let squares = std::iter::successors(Some(a), |power| Some(multiply(*power, *power)));
    squares.skip(1).take(7).fold(1, multiply)
}
