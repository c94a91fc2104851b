//! A counted B-tree: a vector in which it takes logarithmic time to find, insert or remove an element anywhere.

use std::ops::Range;

/// A node with this many elements or children is split.
const WIDTH_FULL: usize = 64;

/// A counted B-tree, or one of its nodes. Only the root may be empty.
#[derive(Clone, Debug)]
pub(crate) struct Sequence<T> {
    len: usize,
    content: Content<T>,
}

#[derive(Clone, Debug)]
enum Content<T> {
    Elements(Vec<T>),
    Children(Vec<Sequence<T>>),
}

impl<T> Default for Sequence<T> {
    fn default() -> Self {
        Self::leaf(Vec::new())
    }
}

impl<T> Sequence<T> {
    fn leaf(elements: Vec<T>) -> Self {
        Self {
            len: elements.len(),
            content: Content::Elements(elements),
        }
    }

    fn branch(children: Vec<Self>) -> Self {
        Self {
            len: children.iter().map(Self::len).sum(),
            content: Content::Children(children),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, index: usize) -> Option<&T> {
        let (start, leaf) = self.leaf_at(index);
        leaf.get(index - start)
    }

    pub(crate) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        match &mut self.content {
            Content::Elements(elements) => elements.get_mut(index),
            Content::Children(children) => {
                let (child, start) = child_at(children, self.len, index);
                children.get_mut(child)?.get_mut(index - start)
            }
        }
    }

    pub(crate) fn first(&self) -> Option<&T> {
        match &self.content {
            Content::Elements(elements) => elements.first(),
            Content::Children(children) => children.first()?.first(),
        }
    }

    pub(crate) fn last(&self) -> Option<&T> {
        self.get(self.len.checked_sub(1)?)
    }

    /// The leaf that has an index, and the index of its first element.
    fn leaf_at(&self, index: usize) -> (usize, &[T]) {
        match &self.content {
            Content::Elements(elements) => (0, elements),
            Content::Children(children) => {
                let (child, start) = child_at(children, self.len, index);
                let found = children.get(child).map(|it| it.leaf_at(index - start));
                found.map_or((0, &[]), |(within, leaf)| (start + within, leaf))
            }
        }
    }

    /// The elements with these indexes.
    pub(crate) fn range(&self, indexes: Range<usize>) -> impl DoubleEndedIterator<Item = &T> {
        let (mut start, mut leaf) = (0, &[][..]);
        indexes.filter_map(move |index| {
            if !(start..start + leaf.len()).contains(&index) {
                (start, leaf) = self.leaf_at(index);
            }
            leaf.get(index - start)
        })
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.range(0..self.len)
    }

    /// Like [`slice::partition_point`].
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> usize {
        let (mut node, mut start) = (self, 0);
        loop {
            let children = match &node.content {
                Content::Elements(elements) => return start + elements.partition_point(is_before),
                Content::Children(children) => children,
            };
            let begun = children.partition_point(|child| child.first().is_some_and(&is_before));
            let Some((last, whole)) = children.get(..begun).and_then(<[_]>::split_last) else {
                return start;
            };
            start += whole.iter().map(Self::len).sum::<usize>();
            node = last;
        }
    }

    /// Inserts an element before the one with this index, or at the end.
    pub(crate) fn insert(&mut self, index: usize, element: T) {
        if let Some(right) = self.insert_or_split(index.min(self.len), element) {
            *self = Self::branch(vec![std::mem::take(self), right]);
        }
    }

    /// Returns the right half if the node has become full.
    fn insert_or_split(&mut self, index: usize, element: T) -> Option<Self> {
        let right = match &mut self.content {
            Content::Elements(elements) => {
                elements.insert(index, element);
                split(elements).map(Self::leaf)
            }
            Content::Children(children) => {
                let (child, start) = child_at(children, self.len, index);
                let node = children.get_mut(child)?;
                if let Some(right) = node.insert_or_split(index - start, element) {
                    children.insert(child + 1, right);
                }
                split(children).map(Self::branch)
            }
        };
        self.len = self.len + 1 - right.as_ref().map_or(0, Self::len);
        right
    }

    pub(crate) fn remove(&mut self, index: usize) -> Option<T> {
        if index >= self.len {
            return None;
        }
        let removed = match &mut self.content {
            Content::Elements(elements) => {
                elements.shrink_to(4 * elements.len());
                elements.remove(index)
            }
            Content::Children(children) => {
                let (child, start) = child_at(children, self.len, index);
                let node = children.get_mut(child)?;
                let removed = node.remove(index - start)?;
                if node.len == 0 {
                    children.remove(child);
                }
                if let [only] = children.as_mut_slice() {
                    *self = std::mem::take(only);
                    return Some(removed);
                }
                removed
            }
        };
        self.len -= 1;
        Some(removed)
    }
}

/// The number of the child that has an index, and the index of its first element. Beyond the end, it is the last child.
fn child_at<T>(children: &[Sequence<T>], len: usize, index: usize) -> (usize, usize) {
    let last_start = len - children.last().map_or(0, Sequence::len);
    if index >= last_start {
        return (children.len().saturating_sub(1), last_start);
    }
    let mut start = 0;
    let before = children.iter().take_while(|child| {
        let is_before = start + child.len <= index;
        start += if is_before { child.len } else { 0 };
        is_before
    });
    (before.count(), start)
}

/// Takes the right half of a full node.
fn split<T>(node: &mut Vec<T>) -> Option<Vec<T>> {
    (node.len() >= WIDTH_FULL).then(|| {
        let right = node.split_off(WIDTH_FULL / 2);
        node.shrink_to_fit();
        right
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_behaves_like_a_sorted_vector() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut sequence, mut vector) = (Sequence::default(), Vec::new());
        for step in 0..60_000 {
            let number = rng.u16(..);
            let index = vector.partition_point(|other| *other < number);
            assert_eq!(sequence.partition_point(|other| *other < number), index);
            assert_eq!(sequence.get(index), vector.get(index));
            if rng.u8(..5) >= if step < 20_000 { 1 } else { 4 } {
                sequence.insert(index, number);
                vector.insert(index, number);
            } else {
                let removed = (index < vector.len()).then(|| vector.remove(index));
                assert_eq!(sequence.remove(index), removed);
            }
            if step % 1_000 == 0 {
                assert!(sequence.iter().eq(&vector));
                let rest = index.min(vector.len())..vector.len();
                let backwards = sequence.range(rest.clone()).rev();
                assert!(backwards.eq(vector[rest].iter().rev()));
            }
        }
    }
}
