//! Functions on `inet` values, which are stored as text.

use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{checked, scalar::function, unsupported};
use crate::duckdb::{Connection, Error};

pub(super) fn register(c: &Connection) -> Result<(), Error> {
    function!(c, c"coldfront_masklen", |inet: &str| -> i32 { parse(inet).map(|inet| inet.mask as i32) });
    // The result is positive if the first network lies within the second, and -1000 if they do not overlap.
    function!(c, c"coldfront_network_depth", |inet: &str, other: &str| -> i32 { depth(inet, other) });
    function!(c, c"coldfront_network_order", |inet: &str, other: &str| -> i32 { order(inet, other) });
    function!(c, c"coldfront_network", |inet: &str| -> String { network(inet) });
    function!(c, c"coldfront_set_masklen", |inet: &str, mask: i32| -> String { with_mask(inet, mask) });
    Ok(())
}

#[derive(Clone, Copy)]
struct Inet {
    /// The address, beginning at the most significant bit.
    bits: u128,
    is_v4: bool,
    mask: u32,
}

fn parse(text: &str) -> Result<Inet, String> {
    let (address, mask) = text.split_once(['/']).map_or((text, None), |(address, mask)| (address, Some(mask)));
    let (bits, width) = match address.parse() {
        Ok(IpAddr::V4(address)) => (u128::from(address.to_bits()) << 96, 32),
        Ok(IpAddr::V6(address)) => (address.to_bits(), 128),
        Err(_) => return unsupported("this form of an address"),
    };
    match mask.map_or(Ok(width), str::parse) {
        Ok(mask) if mask <= width => Ok(Inet { bits, is_v4: width == 32, mask }),
        _ => unsupported("this form of a netmask"),
    }
}

/// Like [`parse`], for an argument that is usually the same in every row.
fn parse_repeated(text: &str) -> Result<Inet, String> {
    thread_local! {
        static LAST: RefCell<(String, Option<Inet>)> = const { RefCell::new((String::new(), None)) };
    }
    LAST.with_borrow_mut(|(known, parsed)| match *parsed {
        Some(inet) if known == text => Ok(inet),
        _ => parse(text).inspect(|inet| {
            text.clone_into(known);
            *parsed = Some(*inet);
        }),
    })
}

fn depth(one: &str, other: &str) -> Result<i32, String> {
    let (one, other) = (parse(one)?, parse_repeated(other)?);
    let overlaps = one.is_v4 == other.is_v4 && (one.bits ^ other.bits).leading_zeros() >= one.mask.min(other.mask);
    Ok(if overlaps { one.mask as i32 - other.mask as i32 } else { -1000 })
}

/// Compares the families, the common parts of the networks, the masks and then the whole addresses.
fn order(one: &str, other: &str) -> Result<i32, String> {
    let (one, other) = (parse(one)?, parse_repeated(other)?);
    let key = |inet: &Inet| (!inet.is_v4, prefix(inet.bits, one.mask.min(other.mask)), inet.mask, inet.bits);
    Ok(key(&one).cmp(&key(&other)) as i32)
}

fn prefix(bits: u128, length: u32) -> u128 {
    bits & !u128::MAX.checked_shr(length).unwrap_or(0)
}

fn network(inet: &str) -> Result<String, String> {
    let Inet { bits, is_v4, mask } = parse(inet)?;
    let bits = prefix(bits, mask);
    if is_v4 {
        return Ok(format!("{}/{mask}", Ipv4Addr::from_bits((bits >> 96) as u32)));
    }
    // PostgreSQL prints some of the others with an IPv4 address at their end.
    checked(bits >> 48 != 0 || bits <= 1, format!("{}/{mask}", Ipv6Addr::from_bits(bits)), "this form of an address")
}

fn with_mask(inet: &str, mask: i32) -> Result<String, String> {
    let (address, width) = (inet.split('/').next().unwrap_or_default(), if parse(inet)?.is_v4 { 32 } else { 128 });
    let text = if mask == -1 || mask == width { address.to_owned() } else { format!("{address}/{mask}") };
    checked((-1..=width).contains(&mask), text, "this length of a netmask")
}
