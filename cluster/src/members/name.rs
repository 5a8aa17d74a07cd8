//! PURE: the order of node names. `a-2` comes before `a-10`, as with the pods of a StatefulSet.

use std::cmp::Ordering;

/// Compares the parts before the trailing numbers, then the numbers, then the complete names.
pub fn compare(left: &str, right: &str) -> Ordering {
    let ((left_word, left_number), (right_word, right_number)) = (split(left), split(right));
    // Without leading zeros, the longer number is the larger one. So numbers of any length can be compared.
    left_word
        .cmp(right_word)
        .then(left_number.len().cmp(&right_number.len()))
        .then(left_number.cmp(right_number))
        .then(left.cmp(right))
}

fn split(name: &str) -> (&str, &str) {
    let word = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    (word, name[word.len()..].trim_start_matches('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trailing_numbers_are_numbers() {
        let sorted = ["a", "a-0", "a-02", "a-2", "a-10", "a-99999999999999999999999", "b-1"];
        let mut names = sorted;
        names.reverse();
        names.sort_by(|left, right| compare(left, right));
        assert_eq!(names, sorted);
        assert_eq!(compare("a-2", "a-2"), Ordering::Equal);
    }
}
